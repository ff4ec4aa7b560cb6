/** The files of a node that `node init` or `node join` has made, and what all such nodes of a cluster share. */

import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import {
  type Authority,
  bridgesOf,
  certificatesIn,
  certify,
  holderOf,
  isSignedBy,
  makeDirectoryDurable,
  mergeRevoked,
  newKey,
  operatorChain,
  operatorCredential,
  parseTrust,
  settled,
  signerOf,
  usualHost,
  validGeneration,
  writeDurable,
} from "@quorate/common";
import { z } from "zod";
import {
  type BackupConfig,
  type FileField,
  type Repository,
  type RepositoryChoice,
  withFiles,
} from "./backup-config.ts";
import type { ClusterRecord } from "./cluster-record.ts";
import { labelSchema, readSecret, sqlNameSchema } from "./config-file.ts";
import { gatewayFileOf, namesOf, type RecordedSection, settingsForNew } from "./gateway-section.ts";
import { localeSchema } from "./locale.ts";
import { majorOfNode } from "./majors.ts";
import { nodePaths } from "./node-paths.ts";
import { resourceManagerIdSchema, resourceManagerLike } from "./resource-manager.ts";
import { recordOnDisk } from "./shard-list.ts";
import type { SidecarConfig } from "./sidecar-config.ts";

/** Below the node's directory. */
export const machineFiles = {
  config: "sidecar.json",
  operator: "tls/operator.pem",
  tls: { ca: "ca.pem", cert: "tls/cert.pem", key: "tls/key.pem" },
  backupCert: "tls/backup.pem",
} as const;

/** The files `…ca.pem` are no secrets; programs of other users read them. */
export const secretFiles = {
  authority: machineFiles.tls.ca,
  authorityKey: "secrets/ca.key",
  app: "secrets/app.password",
  replication: "secrets/replication.password",
  monitor: "secrets/monitor.password",
  gateway: "secrets/gateway.password",
  monitoring: "secrets/monitoring.token",
  cipherKey: "secrets/repository.key",
  s3Key: "secrets/s3.key",
  s3KeySecret: "secrets/s3.secret",
  /** Also of other clouds' storage. */
  s3Authority: "s3-ca.pem",
  /** Of GCS or Azure. */
  storageKey: "secrets/storage.key",
  secondKey: "secrets/second.key",
  secondKeySecret: "secrets/second.secret",
  secondAuthority: "second-ca.pem",
} as const;

/** The name of the secret that a repository has in this field. */
export function secretNameOf(
  choice: RepositoryChoice,
  type: Repository["type"],
  field: FileField,
): keyof Secrets {
  const names = {
    first: {
      keyFile: type === "s3" ? "s3Key" : "storageKey",
      keySecretFile: "s3KeySecret",
      caFile: "s3Authority",
    },
    second: { keyFile: "secondKey", keySecretFile: "secondKeySecret", caFile: "secondAuthority" },
  } as const;
  return names[choice][field];
}

export type Secrets = { -readonly [name in keyof typeof secretFiles]?: string };

const section = z.record(z.string(), z.unknown());

/** Also the form of `quorate secret backup`, which has only the repository's secrets. */
export const sharedSchema = z.object({
  cluster: labelSchema,
  /** Of PostgreSQL. */
  major: z.int().optional(),
  resourceManagerId: resourceManagerIdSchema.optional(),
  locale: localeSchema.optional(),
  app: z.object({ user: sqlNameSchema, database: sqlNameSchema }),
  secrets: z.record(z.string(), z.string()).transform((secrets): Secrets => secrets),
  /** A user adds this moment to that output, to restore from a versioned bucket as it was then. */
  asOf: z.string().optional(),
  /** Sections of sidecar.json. */
  backup: section.optional(),
  orchestrator: section.optional(),
  /** PEER(0.4): Its machines have the gateways' settings in sidecar.json, and not in the record. */
  pooler: section.optional(),
});

export type Shared = z.infer<typeof sharedSchema>;

/** pgBackRest admits clients by name, and a new node is on no list yet. So all nodes have this one. */
export const backupClient = "quorate-backup";

/** The section `backup.tls` of a machine. `at` gets the names of its files. */
export function machineBackupTls(port: number, at = (name: string): string => name) {
  const { tls, backupCert } = machineFiles;
  return {
    port,
    certFile: at(backupCert),
    keyFile: at(tls.key),
    caFile: at(tls.ca),
    clients: [backupClient],
  };
}

/** The section without what differs between machines, and with the contents of the files that it names. */
export function portableBackup(config: BackupConfig): Pick<Shared, "backup" | "secrets"> {
  const { pgbackrest: _program, tls: _tls, repository, second, cipherKeyFile, ...rest } = config;
  const secrets: Secrets = {};
  const take = (name: keyof Secrets, file: string): string => {
    secrets[name] = readFileSync(file, "utf8");
    return secretFiles[name];
  };
  const portable = (choice: RepositoryChoice, each: Repository): Repository =>
    withFiles(each, (file, field) => take(secretNameOf(choice, each.type, field), file));
  return {
    backup: {
      ...rest,
      repository: portable("first", repository),
      ...(second && { second: { ...second, repository: portable("second", second.repository) } }),
      cipherKeyFile: cipherKeyFile === null ? null : take("cipherKey", cipherKeyFile),
    },
    secrets,
  };
}

export function authorityOf({ dir }: SidecarConfig): Authority {
  const read = (file: string): string => readFileSync(path.join(dir, file), "utf8");
  return settled({ cert: read(secretFiles.authority), key: read(secretFiles.authorityKey) });
}

export function sharedOf(config: SidecarConfig, record: RecordedSection): Shared {
  const { cluster, app, orchestrator } = config;
  const { cert, key } = authorityOf(config);
  const backup = config.backup && portableBackup(config.backup);
  const secrets: Secrets = { ...backup?.secrets, authority: cert, authorityKey: key };
  for (const name of ["app", "replication", "monitor", "gateway", "monitoring"] as const) {
    const file = name === "monitoring" ? config.tokenFile : config[name]?.passwordFile;
    if (file !== undefined) {
      secrets[name] = readSecret(file, name);
    }
  }
  return {
    cluster,
    major: majorOfNode(config.dir),
    ...resourceManagerLike(nodePaths(config.dir).data),
    locale: config.postgres.locale,
    app: { user: app.user, database: app.database },
    ...backup,
    secrets,
    pooler: settingsForNew(record, gatewayFileOf(config, record)),
    orchestrator,
  };
}

const certificateDays = 365;
const renewBeforeMs = 120 * 86_400_000;

const namesIn = ({ subjectAltName = "" }: X509Certificate): string[] =>
  subjectAltName.split(", ").map((each) => usualHost(each.slice(each.indexOf(":") + 1)));

/** It has these names, and needn't be renewed yet. */
export function isCertificateGood(pem: string | Buffer, hosts: readonly string[], nowMs: number): boolean {
  const certificate = new X509Certificate(pem);
  const [{ validFromDate, validToDate }, named] = [certificate, namesIn(certificate)];
  // One that isn't valid yet was made while the clock was ahead.
  const isValid = validFromDate.getTime() <= nowMs && validToDate.getTime() - nowMs > renewBeforeMs;
  return isValid && hosts.every((host) => named.includes(usualHost(host)));
}

/** Only a machine that the record lists moves on to a new generation of its name. */
function generationOfNode(config: SidecarConfig, authority: Authority, record?: ClusterRecord): number {
  const { id } = config.node;
  const file = path.join(config.dir, machineFiles.tls.cert);
  const valid = validGeneration(
    id,
    mergeRevoked(parseTrust(authority.cert).revoked, record?.revokedCertificates),
  );
  const own = existsSync(file) ? holderOf(new X509Certificate(readFileSync(file)).subject).generation : valid;
  if (own < valid && record?.nodes.some(({ machine }) => machine === config.machine?.id) !== true) {
    throw new Error(`the certificate of ${id} is revoked`);
  }
  return Math.max(own, valid);
}

/**
 * Makes the node's certificates that are missing, end soon, have other names than they should, or are of an earlier authority.
 * Returns how many.
 */
export async function renewCertificates(
  config: SidecarConfig,
  nowMs: number,
  record?: ClusterRecord,
): Promise<number> {
  const at = (file: string): string => path.join(config.dir, file);
  const { tls, operator, backupCert } = machineFiles;
  if (!existsSync(at(tls.key))) {
    await writeDurable(at(tls.key), newKey());
  }
  // The key stays, so key and certificate belong together whenever the power is cut.
  const key = readFileSync(at(tls.key), "utf8");
  const authority = authorityOf(config);
  const { id } = config.node;
  const own = generationOfNode(config, authority, record);
  const known = record !== undefined && record.version > 0 ? record : recordOnDisk(config);
  const hosts = [...new Set([config.host, "localhost", "127.0.0.1", ...namesOf(config, known ?? {})])];
  const ofNode = (file: string, name: string, generation: number) => ({
    file,
    hosts,
    generation,
    chain: bridgesOf(authority),
    make: () => certify({ name, unit: "node", hosts, days: certificateDays, generation }, key, authority),
  });
  const signer = signerOf(authority);
  const due = [
    ofNode(tls.cert, id, own),
    ofNode(backupCert, backupClient, 0),
    {
      file: operator,
      hosts: [],
      generation: own,
      chain: operatorChain(authority),
      make: () => operatorCredential(authority, id, certificateDays, own),
    },
  ].filter((each) => {
    const [leaf, ...chain] = certificatesIn(
      existsSync(at(each.file)) ? readFileSync(at(each.file), "utf8") : "",
    );
    if (leaf === undefined || !isCertificateGood(leaf, each.hosts, nowMs)) {
      return true;
    }
    const certificate = new X509Certificate(leaf);
    // Until the first rotation, the chain may be one that a person has put there.
    const isOfAuthority =
      parseTrust(authority.cert).version === 0 ||
      (isSignedBy(certificate, signer) && chain.join() === each.chain.join());
    const hasOtherName =
      each.hosts.length > 0 &&
      known?.names !== undefined &&
      isSignedBy(certificate, signer) &&
      namesIn(certificate).some((name) => !each.hosts.map(usualHost).includes(name));
    return !isOfAuthority || hasOtherName || holderOf(certificate.subject).generation !== each.generation;
  });
  for (const { file, make } of due) {
    await writeDurable(at(file), await make());
  }
  return due.length;
}

export async function writeSecrets(dir: string, secrets: Secrets): Promise<void> {
  await makeDirectoryDurable(path.join(dir, "secrets"));
  for (const [name, file] of Object.entries(secretFiles)) {
    const text = secrets[name as keyof Secrets];
    if (text !== undefined) {
      await writeDurable(path.join(dir, file), text, { mode: file.startsWith("secrets/") ? 0o600 : 0o644 });
    }
  }
}
