/** Why no node takes an operator's certificate. TLS only closes the connection, so the reason is found out here. */
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:tls";
import { certificatesIn, codeOf, conditionOf, holderOf, splitHostPort } from "@quorate/common";

const probeTimeoutMs = 3_000;
const getAnother =
  'Run "quorate certs operator NAME" on a node\'s machine, and name the new file with --cert';

const day = (date: Date): string => `${date.toISOString().slice(0, 16).replace("T", " ")} UTC`;

/** Pure. */
export function whyOutOfDate(
  { validFromDate, validToDate }: X509Certificate,
  nowMs: number,
): string | undefined {
  if (nowMs > validToDate.getTime()) {
    return `has expired: it was valid until ${day(validToDate)}. ${getAnother}`;
  }
  return nowMs < validFromDate.getTime()
    ? `is not yet valid: it begins at ${day(validFromDate)}. Check the clocks of this machine and of the nodes`
    : undefined;
}

/** A server shows its own certificate before it asks for ours. Nothing is sent. */
async function whyForeign(address: string, own: X509Certificate, ca: string[]): Promise<string | undefined> {
  const socket = connect({
    ...splitHostPort(address),
    ca,
    ALPNProtocols: ["h2"],
    checkServerIdentity: () => undefined,
  });
  try {
    await once(socket, "secureConnect", { signal: AbortSignal.timeout(probeTimeoutMs) });
    const theirs = holderOf(socket.getPeerX509Certificate()?.issuer ?? "").generation;
    // A rotation adds 2 to the generation of the authority.
    return theirs > holderOf(own.issuer).generation
      ? `is signed by an authority that was retired. ${getAnother}`
      : undefined;
  } catch (error) {
    return /^(UNABLE_TO_|SELF_SIGNED|DEPTH_ZERO|CERT_SIGNATURE)/.test(codeOf(error) ?? "")
      ? `is foreign: ${address} has another authority. Use --cert with a certificate that belongs to this cluster`
      : undefined;
  } finally {
    socket.on("error", () => undefined).destroy();
  }
}

/** The call didn't get as far as a certificate. */
export const isOutOfReach = (failure: unknown): boolean =>
  conditionOf(failure) === "unreachable" || conditionOf(failure) === "timed_out";

/** Undefined: nothing is known against it. `failures`: what the calls to `addresses` have thrown. */
export async function whyNotAccepted(
  file: string,
  addresses: readonly string[],
  failures: readonly unknown[],
): Promise<string | undefined> {
  const [leaf = "", ...ca] = certificatesIn(readFileSync(file, "utf8"));
  const own = new X509Certificate(leaf);
  const reached = addresses.filter((_, at) => !isOutOfReach(failures[at]));
  const why =
    (failures.some((each) => conditionOf(each) === "certificate_revoked")
      ? `is revoked. ${getAnother}`
      : whyOutOfDate(own, Date.now())) ??
    (await Promise.all(reached.map((address) => whyForeign(address, own, ca)))).find(Boolean);
  return why && `the certificate of ${holderOf(own.subject).name} in ${file} ${why}`;
}
