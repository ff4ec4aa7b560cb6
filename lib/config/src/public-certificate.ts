/** The company's own certificate, which the nodes' gateways show to clients instead of the node's. Pure. */
import { createPrivateKey, hash, type KeyObject, X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { createSecureContext } from "node:tls";
import { certificatesIn, codeOf } from "@quorate/common";

/** PEM. `cert` has the gateways' own certificate first, and then its chain. */
export type PublicCertificate = { readonly cert: string; readonly key: string };

const warnBeforeMs = 21 * 86_400_000;
const day = (date: Date): string => date.toISOString().slice(0, 10);

/** It has no secret, and differs between any two chains. */
export function summaryOf(cert: string): string {
  const { subject = "", subjectAltName = subject, validToDate } = new X509Certificate(cert);
  const names = subjectAltName.replace(/(DNS|IP Address):/g, "");
  return `${names} until ${day(validToDate)} (${hash("sha256", cert).slice(0, 12)})`;
}

export function whyNotForNames(cert: string, names: readonly string[]): string | undefined {
  const leaf = new X509Certificate(cert);
  const lacking = names.filter(
    (name) =>
      (isIP(name) === 0 ? leaf.checkHost(name.replace("*", "any-name")) : leaf.checkIP(name)) === undefined,
  );
  return lacking.length === 0
    ? undefined
    : `the certificate doesn't cover the public name ${lacking.join(", ")}`;
}

/** One text may have both parts. Returns each part alone, or else what is wrong, which never quotes the texts. */
export function checkedCertificate(given: PublicCertificate, nowMs: number): PublicCertificate | string {
  let leaf: X509Certificate | undefined;
  let key: KeyObject | undefined;
  let cert = "";
  try {
    const chain = certificatesIn(given.cert.replaceAll("\r", "")).map((each) => new X509Certificate(each));
    [leaf, cert] = [chain[0], chain.join("")];
    key = createPrivateKey({ key: given.key.replace(/^\uFEFF/, ""), passphrase: "" });
  } catch {
    // The next lines tell which part it was.
  }
  if (leaf === undefined || key === undefined) {
    return leaf === undefined
      ? "there is no certificate in PEM format"
      : "there is no private key in PEM format without a passphrase";
  }
  if (!leaf.checkPrivateKey(key)) {
    return "the key doesn't belong to the first certificate, which must be the gateways' own";
  }
  if (nowMs < leaf.validFromDate.getTime() || nowMs > leaf.validToDate.getTime()) {
    return `the certificate is valid only from ${day(leaf.validFromDate)} until ${day(leaf.validToDate)}`;
  }
  const checked = { cert, key: String(key.export({ type: "pkcs8", format: "pem" })) };
  try {
    createSecureContext(checked);
    return checked;
  } catch (error) {
    return `TLS refuses the certificate (${codeOf(error)})`;
  }
}

/** For `quorate status`. */
export function certificateWarning(
  cert: string,
  names: readonly string[],
  nowMs: number,
): string | undefined {
  const { validToDate } = new X509Certificate(cert);
  const leftMs = validToDate.getTime() - nowMs;
  const why =
    leftMs < warnBeforeMs
      ? `the certificate that clients see ${leftMs < 0 ? "has expired" : "expires"} on ${day(validToDate)}`
      : whyNotForNames(cert, names);
  return why && `${why}: give the cluster a new one with "quorate cluster set certificate=FILE"`;
}
