/**
 * Keys and certificates of a cluster's own authority, as PEM texts. openssl makes them, and not a library: loading
 * @peculiar/x509 takes about fifteen times the processor time of a certificate's two runs of openssl, and a sidecar that
 * has renewed its certificate would keep the library's 25 MB for good.
 */
import { createPrivateKey, generateKeyPairSync, X509Certificate } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { isIP } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "./run.ts";
import { certificatesIn, parseTrust, validGeneration } from "./trust.ts";

/** A release archive has its own, because a minimal system has none. */
function opensslProgram(): string {
  const own = path.resolve(import.meta.dirname, "../../../system/bin/openssl");
  return existsSync(own) ? own : "openssl";
}

/** The texts of ca.pem (trust.ts) and ca.key. After a rotation, the bridges follow the key (rotation.ts). */
export type Authority = { readonly cert: string; readonly key: string };

export type Subject = {
  readonly name: string;
  /** Only an operator may manage the cluster. */
  readonly unit: "authority" | "operator" | "node";
  /** Names and addresses by which it is reached. Without any, it can only be a client. */
  readonly hosts: readonly string[];
  readonly days: number;
  /** Default: the lowest one that the authority accepts for this name. */
  readonly generation?: number;
};

export const authorityDays = 30 * 365;
/** Other machines' clocks may be behind. */
const backdateMs = 24 * 3_600_000;

export function newKey(): string {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "prime256v1" });
  return privateKey.export({ type: "pkcs8", format: "pem" }).toString();
}

export function isHostName(name: string): boolean {
  return isIP(name) !== 0 || /^(\*\.)?[a-z\d][a-z\d._-]{0,252}$/i.test(name);
}

function extensionsOf({ unit, hosts }: Subject): string[] {
  if (unit === "authority") {
    return ["basicConstraints=critical,CA:true", "keyUsage=critical,keyCertSign,cRLSign"];
  }
  const names = [...new Set(hosts)].map((name) => `${isIP(name) === 0 ? "DNS" : "IP"}:${name}`);
  return names.length === 0
    ? ["extendedKeyUsage=clientAuth"]
    : ["extendedKeyUsage=serverAuth,clientAuth", `subjectAltName=${names.join(",")}`];
}

/** The certificate that belongs to the authority's key. */
export function signerOf({ cert, key }: Authority): string {
  const own = createPrivateKey(key);
  const signer = certificatesIn(cert).find((root) => new X509Certificate(root).checkPrivateKey(own));
  if (signer === undefined) {
    throw new Error("the authority's certificate and key don't belong together");
  }
  return signer;
}

/** Certificates that lead from this authority to the ones before it, newest first. */
export const bridgesOf = ({ key }: Authority): string[] => certificatesIn(key);

/** What follows an operator's own certificate. Its file also says whom he trusts, so it has no retired authority. */
export function operatorChain(authority: Authority): string[] {
  const { roots } = parseTrust(authority.cert);
  return [...bridgesOf(authority).slice(0, roots.length - 1), ...roots];
}

/** A certificate for `key`; a node's with its chain. Without an authority it signs itself. */
export async function certify(subject: Subject, key: string, authority?: Authority): Promise<string> {
  const { name, unit, hosts, days } = subject;
  const bad = [name, ...hosts].find((each) => !isHostName(each));
  if (bad !== undefined) {
    throw new RangeError(`"${bad}" can't be a name in a certificate`);
  }
  const { generation = validGeneration(name, parseTrust(authority?.cert ?? "").revoked) } = subject;
  const configuration = [
    ["[ca]", "default_ca=own"],
    ["[own]", "database=index", "new_certs_dir=.", "rand_serial=yes", "default_md=sha256"],
    ["policy=names", "x509_extensions=extensions"],
    ["[names]", "dnQualifier=optional", "organizationalUnitName=supplied", "commonName=supplied"],
    ["[extensions]", ...extensionsOf(subject), ""],
  ];
  const files = {
    configuration: configuration.flat().join("\n"),
    index: "",
    key,
    "ca.key": authority?.key ?? key,
    "ca.pem": authority === undefined ? "" : signerOf(authority),
  };
  const cwd = await mkdtemp(path.join(tmpdir(), "quorate-certificate-"));
  const openssl = (line: string) => run(opensslProgram(), line.split(" "), { cwd, timeoutMs: 60_000 });
  try {
    for (const [file, text] of Object.entries(files)) {
      await writeFile(path.join(cwd, file), text, { mode: 0o600 });
    }
    const qualifier = generation === 0 ? "" : `/dnQualifier=${generation}`;
    await openssl(`req -new -key key -out request -subj ${qualifier}/OU=${unit}/CN=${name}`);
    const start = new Date(Date.now() - backdateMs).toISOString().replace(/\D/g, "").slice(0, 14);
    const signer = authority === undefined ? "-selfsign" : "-cert ca.pem";
    const { stdout } = await openssl(
      `ca -batch -notext -config configuration -in request -keyfile ca.key ${signer} -startdate ${start}Z -days ${days}`,
    );
    return unit === "node" && authority !== undefined ? stdout + bridgesOf(authority).join("") : stdout;
  } finally {
    await rm(cwd, { recursive: true, force: true });
  }
}

export async function newAuthority(name: string): Promise<Authority> {
  const key = newKey();
  return { key, cert: await certify({ name, unit: "authority", hosts: [], days: authorityDays }, key) };
}

/** One text with all that an operator needs: certificate, authority, key. */
export async function operatorCredential(
  authority: Authority,
  name: string,
  days: number,
  generation?: number,
): Promise<string> {
  const key = newKey();
  const subject: Subject = {
    name,
    unit: "operator",
    hosts: [],
    days,
    ...(generation !== undefined && { generation }),
  };
  return (await certify(subject, key, authority)) + operatorChain(authority).join("") + key;
}
