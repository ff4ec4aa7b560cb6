/**
 * quorate certs init, quorate certs renew: an authority of the cluster's own, and a certificate for each node,
 * orchestrator and the CLI. Keys never leave their files (0600; a gateway's may be read by its user) and are no argument of any program.
 */
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { isIP } from "node:net";
import path from "node:path";

import { asOwnerOf, formats, readJsonFile, readToEdit, run } from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import { backupHolders, useBackupCertificates } from "./backup-certs.ts";
import {
  homeDirOf,
  letPostgresRead,
  type OpenCluster,
  openWhole,
  paths,
  shardsOf,
  writeClusterFile,
  writeJson,
} from "./cluster/files.ts";
import { supervisorPid } from "./down.ts";
import { answer, say } from "./voice.ts";
export const defaultDays = 365;
const authorityDays = 3_650;
const timeoutMs = 30_000;

type Holder = {
  readonly name: string;
  /** Where it is reached; undefined: it only calls others. */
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

function holders(cluster: OpenCluster): Holder[] {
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

async function openssl(...args: string[]): Promise<void> {
  await run("openssl", args, { timeoutMs });
}

const newKey = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"];

/** Under other names first: a certificate and its key appear together. */
function install(holder: Holder, texts: readonly (readonly [file: string, text: Buffer])[]): void {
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

async function issue(authority: string, holder: Holder, days: number): Promise<void> {
  const work = mkdtempSync(path.join(authority, "new-"));
  const at = (name: string): string => path.join(work, name);
  try {
    writeFileSync(at("key.pem"), "", { mode: 0o600 });
    await openssl(
      "req",
      ...newKey,
      "-keyout",
      at("key.pem"),
      "-out",
      at("csr.pem"),
      "-subj",
      `/CN=${holder.name}`,
    );
    const reached = [
      holder.name,
      ...(holder.host === undefined ? [] : [holder.host]),
      ...(holder.names ?? []),
    ];
    const names = [...new Set(reached)].map((name) => `${isIP(name) === 0 ? "DNS" : "IP"}:${name}`);
    const extensions = ["extendedKeyUsage=serverAuth,clientAuth", `subjectAltName=${names.join(",")}`, ""];
    writeFileSync(at("extensions"), extensions.join("\n"));
    const ca = [
      "-CA",
      path.join(authority, "ca.pem"),
      "-CAkey",
      path.join(authority, "ca.key"),
      "-CAcreateserial",
    ];
    const out = ["-days", String(days), "-extfile", at("extensions"), "-out", at("cert.pem")];
    await openssl("x509", "-req", "-in", at("csr.pem"), ...ca, ...out);
    const texts = [path.join(authority, "ca.pem"), at("key.pem"), at("cert.pem")].map(
      (file) => [path.join(holder.dir, path.basename(file)), readFileSync(file)] as const,
    );
    asOwnerOf(holder.nodeDir ?? holder.dir, () => install(holder, texts));
  } finally {
    rmSync(work, { recursive: true, force: true });
  }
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

function withNames(cluster: OpenCluster, names: readonly string[] | undefined): OpenCluster {
  if (names === undefined) {
    return cluster;
  }
  const gateways = cluster.file.gateways.map((gateway) => ({ ...gateway, names: [...names] }));
  return { ...cluster, file: { ...cluster.file, gateways } };
}

export async function certsInit(
  dir: string,
  { days = defaultDays, gatewayNames }: CertsOptions = {},
): Promise<void> {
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
  writeFileSync(key, "", { mode: 0o600 });
  const subject = ["-subj", `/CN=quorate ${cluster.file.cluster}`, "-days", String(authorityDays)];
  await openssl(
    "req",
    "-x509",
    ...newKey,
    "-keyout",
    key,
    "-out",
    path.join(authority, "ca.pem"),
    ...subject,
  );
  chmodSync(key, 0o600);
  for (const shard of shards) {
    await giveCertificates(shard, authority, days);
  }
  say(
    `made certificates for ${days} days. Keep ${key} safe. "quorate up" starts the cluster with the certificates`,
  );
  answer({ authority, days });
}

export async function giveCertificates(cluster: OpenCluster, authority: string, days: number): Promise<void> {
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
export function hasCerts(cluster: OpenCluster, id: string): boolean {
  return (
    cluster.file.tls === undefined || existsSync(path.join(paths.node(cluster.dir, id), "tls", "key.pem"))
  );
}

/** For a node that is added; nothing to do in a cluster without certificates. */
export async function certsFor(cluster: OpenCluster, id: string): Promise<void> {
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
export async function certsRenew(
  dir: string,
  { days = defaultDays, gatewayNames }: CertsOptions = {},
): Promise<void> {
  const cluster = withNames(openWhole(dir), gatewayNames);
  const authority = path.join(dir, "tls");
  if (!existsSync(path.join(authority, "ca.key"))) {
    throw orchestratorErrors.error(
      "bad_option",
      `there is no authority in ${authority}: run "quorate certs init" first`,
    );
  }
  for (const holder of [cluster, ...shardsOf(cluster).slice(1)].flatMap(holders)) {
    await issue(authority, holder, days);
  }
  if (gatewayNames !== undefined) {
    writeClusterFile(dir, cluster.file);
  }
  say(`made new certificates for ${days} days; running processes use them within seconds`);
  answer({ authority, days });
}
