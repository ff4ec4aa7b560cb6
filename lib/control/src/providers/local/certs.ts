/**
 * quorate certs init | renew | rotate | revoke, for a cluster in a directory: an authority of the cluster's own, and a certificate for each node,
 * orchestrator and the CLI. Keys never leave their files (0600; a gateway's may be read by its user) and are no argument of any program.
 */

import { X509Certificate } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";

import {
  type Authority,
  asOwnerOf,
  bridgesOf,
  certify,
  formats,
  formatTrust,
  holderOf,
  isRotating,
  newAuthority,
  newKey,
  parseTrust,
  readJsonFile,
  readToEdit,
  retired,
  rotated,
  type Subject,
  settled,
  signerOf,
  sleep,
  validGeneration,
  withRevoked,
  writeDurable,
} from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { sayRotated } from "../../access/rotation-advice.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import { say } from "../../report.ts";
import { backupHolders, useBackupCertificates } from "./backup-certs.ts";
import { supervisorPid } from "./down.ts";
import {
  homeDirOf,
  letPostgresRead,
  openWhole,
  paths,
  shardsOf,
  writeClusterFile,
  writeJson,
} from "./files.ts";
export const defaultDays = 365;

type Holder = {
  readonly name: string;
  /** Where it is reached; undefined: it is the operator's, and only calls others. */
  readonly host: string | undefined;
  /** Other names and addresses by which it is reached. */
  readonly names?: readonly string[] | undefined;
  /** Its directory tls/ is beside its configuration. */
  readonly dir: string;
  /** To which it belongs, if that isn't its name. */
  readonly node?: string;
  /** The directory of its node, which a user other than root may own. */
  readonly nodeDir?: string;
  /** It runs as the user that Postgres runs as. */
  readonly postgresReads?: boolean;
};

function holders(cluster: LocalShard): Holder[] {
  const { dir, file } = cluster;
  return [
    ...file.nodes.map(({ id, host }) => ({
      name: id,
      host,
      dir: path.join(paths.node(dir, id), "tls"),
      nodeDir: paths.node(dir, id),
    })),
    ...file.orchestrators.map(({ id, host }) => ({
      name: id,
      host,
      dir: path.join(paths.orchestrator(dir, id), "tls"),
    })),
    ...file.gateways.map(({ id, host, names }) => ({
      name: id,
      host,
      names,
      dir: path.join(paths.gateway(dir, id), "tls"),
      postgresReads: true,
    })),
    { name: "cli", host: undefined, dir: path.join(dir, "tls", "cli") },
    ...backupHolders(cluster).map((each) => ({ ...each, nodeDir: paths.node(dir, each.node) })),
  ];
}

/** Under other names first: a certificate and its key appear together. */
function install(holder: Holder, named: Readonly<Record<string, string>>): void {
  const texts = Object.entries(named).map(([name, text]) => [path.join(holder.dir, name), text] as const);
  mkdirSync(holder.dir, { recursive: true, mode: 0o700 });
  for (const [file, text] of texts) {
    rmSync(`${file}.new`, { force: true });
    writeFileSync(`${file}.new`, text, { mode: file.endsWith("key.pem") ? 0o600 : 0o644 });
    if (holder.postgresReads === true) {
      letPostgresRead(holder.dir, 0o710);
      letPostgresRead(`${file}.new`);
    }
  }
  for (const [file] of texts) {
    renameSync(`${file}.new`, file);
  }
}

function readAuthority(directory: string): Authority {
  const read = (name: string): string => readFileSync(path.join(directory, name), "utf8");
  return settled({ cert: read("ca.pem"), key: read("ca.key") });
}

/** The key comes last, because it says that there is an authority. */
async function writeAuthority(directory: string, { cert, key }: Authority): Promise<void> {
  await writeDurable(path.join(directory, "ca.pem"), cert, { mode: 0o644 });
  await writeDurable(path.join(directory, "ca.key"), key);
}

async function issue(authority: string, holder: Holder, days: number): Promise<void> {
  const { name, host, names = [] } = holder;
  const [signing, key] = [readAuthority(authority), newKey()];
  const subject: Subject = {
    name,
    unit: host === undefined ? "operator" : "node",
    hosts: [name, ...(host === undefined ? [] : [host]), ...names],
    days,
  };
  // A node's certificate comes with its chain.
  const cert =
    (await certify(subject, key, signing)) + (host === undefined ? bridgesOf(signing).join("") : "");
  const texts = {
    "ca.pem": readFileSync(path.join(authority, "ca.pem"), "utf8"),
    "key.pem": key,
    "cert.pem": cert,
  };
  asOwnerOf(holder.nodeDir ?? holder.dir, () => install(holder, texts));
}

function use(file: string, tls: object): void {
  const config = readJsonFile<object>(file);
  writeJson(file, { ...config, tls });
}

/** A gateway shows it to sidecars and to its clients, unless an operator has given it another one for those. */
function useForGateway(file: string, names: readonly string[]): void {
  const config = readToEdit<{ listen?: { host?: string } }>(formats.gatewayConfig, file);
  const required = ![config.listen?.host ?? "127.0.0.1", ...names].every(isLoopback);
  const tls = { certFile: beside.cert, keyFile: beside.key, required };
  writeJson(file, { tls, ...config, sidecarTls: beside });
}

const beside = { ca: "tls/ca.pem", cert: "tls/cert.pem", key: "tls/key.pem" };

export type CertsOptions = {
  readonly days?: number;
  /** For the certificates of gateways; without them the former ones stay. */
  readonly gatewayNames?: readonly string[];
};

function withNames(cluster: LocalShard, names: readonly string[] | undefined): LocalShard {
  if (names === undefined) {
    return cluster;
  }
  const gateways = cluster.file.gateways.map((gateway) => ({ ...gateway, names: [...names] }));
  return { ...cluster, file: { ...cluster.file, gateways } };
}

export async function certsInit(dir: string, { days = defaultDays, gatewayNames }: CertsOptions = {}) {
  const cluster = openWhole(dir);
  const shards = shardsOf(cluster).map((each) => withNames(each, gatewayNames));
  if (cluster.file.joined === true) {
    throw orchestratorErrors.error(
      "bad_option",
      "this cluster already has certificates, and its nodes renew them by themselves",
    );
  }
  if (shards.some((each) => supervisorPid(each.dir) !== undefined)) {
    throw orchestratorErrors.error(
      "bad_option",
      'the cluster is running, but all its parts must start with certificates together: run "quorate down", then this command, then "quorate up"',
    );
  }
  const authority = path.join(dir, "tls");
  if (existsSync(path.join(authority, "ca.key"))) {
    throw orchestratorErrors.error(
      "bad_option",
      `there is already an authority in ${authority}: "quorate certs renew" makes new certificates`,
    );
  }
  mkdirSync(authority, { recursive: true, mode: 0o700 });
  const key = path.join(authority, "ca.key");
  await writeAuthority(authority, await newAuthority(cluster.file.cluster));
  for (const shard of shards) {
    await giveCertificates(shard, authority, days);
  }
  say(
    `made certificates for ${days} days. Keep ${key} safe. "quorate up" starts the cluster with the certificates`,
  );
  return { authority, days };
}

export async function giveCertificates(cluster: LocalShard, authority: string, days: number): Promise<void> {
  const { dir } = cluster;
  for (const holder of holders(cluster)) {
    await issue(authority, holder, days);
  }
  for (const { id } of cluster.file.nodes) {
    use(paths.sidecarConfig(dir, id), beside);
  }
  useBackupCertificates(cluster);
  for (const { id } of cluster.file.orchestrators) {
    use(paths.orchestratorConfig(dir, id), beside);
  }
  for (const { id, host, names = [] } of cluster.file.gateways) {
    useForGateway(paths.gatewayConfig(dir, id), [host, ...names]);
  }
  const cli = { ca: "tls/cli/ca.pem", cert: "tls/cli/cert.pem", key: "tls/cli/key.pem" };
  writeClusterFile(dir, { ...cluster.file, tls: cli });
}

/** True also in a cluster without certificates: it needs none. */
export function hasCerts(cluster: LocalShard, id: string): boolean {
  if (cluster.file.tls === undefined) {
    return true;
  }
  const file = path.join(paths.node(cluster.dir, id), "tls", "cert.pem");
  const trusted = path.resolve(cluster.dir, cluster.file.tls.ca);
  // A node that was removed without its directory has left a revoked one.
  return (
    existsSync(file) &&
    holderOf(new X509Certificate(readFileSync(file)).subject).generation >=
      validGeneration(id, parseTrust(readFileSync(trusted, "utf8")).revoked)
  );
}

/** For a node that is added; nothing to do in a cluster without certificates. */
export async function certsFor(cluster: LocalShard, id: string): Promise<void> {
  if (cluster.file.tls === undefined) {
    return;
  }
  for (const holder of holders(cluster)) {
    if (holder.name === id || holder.node === id) {
      await issue(path.join(homeDirOf(cluster), "tls"), holder, defaultDays);
    }
  }
}

/** The running processes take the new ones by themselves. */
export async function certsRenew(dir: string, { days = defaultDays, gatewayNames }: CertsOptions = {}) {
  const cluster = withNames(openWhole(dir), gatewayNames);
  const authority = needAuthority(dir);
  for (const holder of [cluster, ...shardsOf(cluster).slice(1)].flatMap(holders)) {
    await issue(authority, holder, days);
  }
  if (gatewayNames !== undefined) {
    writeClusterFile(dir, cluster.file);
  }
  say(`made new certificates for ${days} days; running processes use them within seconds`);
  return { authority, days };
}

function needAuthority(dir: string): string {
  const authority = path.join(dir, "tls");
  if (!existsSync(path.join(authority, "ca.key"))) {
    throw orchestratorErrors.error(
      "bad_option",
      `there is no authority in ${authority}: run "quorate certs init" first`,
    );
  }
  return authority;
}

/** Every part of every shard gets this ca.pem. The authority's own copy comes first, so a repeated command finds it. */
function spreadTrust(cluster: LocalShard, text: string): void {
  const own: Holder = { name: "", host: undefined, dir: path.join(homeDirOf(cluster), "tls") };
  for (const holder of [own, ...shardsOf(cluster).flatMap(holders)].filter(({ dir }) => existsSync(dir))) {
    asOwnerOf(holder.nodeDir ?? holder.dir, () => install(holder, { "ca.pem": text }));
  }
}

/** Nothing to do without certificates, or where the nodes keep the authority. */
export function revokeInFiles(cluster: LocalShard, name: string): void {
  const authority = path.join(homeDirOf(cluster), "tls");
  if (cluster.file.joined !== true && existsSync(path.join(authority, "ca.key"))) {
    const trust = parseTrust(readAuthority(authority).cert);
    spreadTrust(cluster, formatTrust({ ...trust, revoked: withRevoked(trust.revoked, name) }));
  }
}

export function certsRevoke(cluster: LocalShard, name: string) {
  needAuthority(cluster.dir);
  if (
    shardsOf(cluster)
      .flatMap(holders)
      .some((holder) => holder.name === name)
  ) {
    throw orchestratorErrors.error(
      "bad_option",
      `${name} is a part of this cluster. "quorate node remove" revokes a node's certificate, and "quorate certs rotate" replaces all`,
    );
  }
  revokeInFiles(cluster, name);
  say(`All present certificates of ${name} are revoked. Running processes refuse them within seconds.`);
  return { name };
}

/** Longer than running processes take to read new files. */
const readAgainMs = 5_000;

export async function certsRotate(dir: string, retire: boolean) {
  const cluster = openWhole(dir);
  const authority = needAuthority(dir);
  const before = readAuthority(authority);
  const trust = parseTrust(before.cert);
  if (retire && trust.version === 0) {
    throw orchestratorErrors.error(
      "bad_option",
      'there is no old authority: begin with "quorate certs rotate"',
    );
  }
  if (!retire || isRotating(trust)) {
    const { cert, key } = await rotated(before, cluster.file.cluster);
    await writeAuthority(authority, { cert, key });
    const signer = new X509Certificate(signerOf({ cert, key })).publicKey;
    const isOld = (holder: Holder): boolean =>
      !existsSync(path.join(holder.dir, "cert.pem")) ||
      !new X509Certificate(readFileSync(path.join(holder.dir, "cert.pem"))).verify(signer);
    for (const holder of shardsOf(cluster).flatMap(holders).filter(isOld)) {
      await issue(authority, holder, defaultDays);
    }
  }
  if (retire) {
    await sleep(isRotating(trust) && supervisorPid(dir) !== undefined ? readAgainMs : 0);
    spreadTrust(cluster, retired(readAuthority(authority)).cert);
  }
  sayRotated(retire, path.join(authority, "ca.pem"));
  return { version: parseTrust(readAuthority(authority).cert).version, retired: retire };
}
