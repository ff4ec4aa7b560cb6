/** sidecar.json: what a sidecar reads (docs/settings.md). */

import { dirname, resolve } from "node:path";
import { closedTo, foreignOwner, formats, isHostName } from "@quorate/common";
import { z } from "zod";
import { absoluteBackupConfig, backupConfigSchema, filesOfRepository } from "./backup-config.ts";
import { settingsSchema } from "./cluster-record.ts";
import {
  ConfigError,
  isLoopback,
  labelSchema,
  nodeIdSchema,
  parseConfigFile,
  pathSchema,
  portSchema,
  portsSchema,
  sqlNameSchema,
  tlsSchema,
} from "./config-file.ts";
import { localeSchema } from "./locale.ts";
import { poolerSettingsSchema } from "./pooler-settings.ts";
import { defaultReservedConnections, protectedSettings } from "./postgres-settings.ts";
import { resourceManagerIdSchema } from "./resource-manager.ts";
export const sidecarConfigSchema = z.strictObject({
  /** Name of the cluster; Bootstrap with another name is refused. */
  cluster: labelSchema,
  node: z.strictObject({
    id: nodeIdSchema,
    zone: labelSchema.default("a"),
    region: labelSchema.default("local"),
  }),
  /** The node's directory (data/, state/, run/, log/ are below it). */
  dir: pathSchema.default("."),
  /** Where other nodes, coordinators and clients reach this node. */
  host: z.string().min(1).default("127.0.0.1"),
  /** Where all its parts listen, if that isn't `host`: 0.0.0.0 for all IPv4 addresses of the machine, :: for all. */
  listen: z.string().min(1).optional(),
  /** Of a node that `node init` or `node join` has made. The cluster adds `names` to its public names. */
  machine: z
    .strictObject({ id: z.string().min(1), names: z.array(z.string().refine(isHostName)).default([]) })
    .optional(),
  /** Settings of the orchestrator that runs in such a node's sidecar, as in orchestrator.json. */
  orchestrator: z
    .strictObject({
      silentMs: z.int().min(500).max(60_000).optional(),
      mostStrainMs: z.int().min(0).max(60_000).optional(),
      dampFree: z.int().min(0).max(1_000_000).optional(),
      policies: z.array(z.string().min(1)).optional(),
      web: z.boolean().optional(),
    })
    .optional(),
  /** Another node runs it during a major upgrade, and lends it its certificates (twin.ts). */
  isTwin: z.literal(true).optional(),
  ports: portsSchema,
  /** Both ends of every gRPC connection must show a certificate of this authority. */
  tls: tlsSchema.optional(),
  /** The cluster's token: callers show it where there are no certificates; over HTTP it suffices with them, too. */
  tokenFile: pathSchema.optional(),
  /** Work without certificates and token, and answer every caller. Only for networks that nobody else can reach. */
  insecure: z.boolean().default(false),
  postgres: z.strictObject({
    /** bin directory of the patched Postgres that has the extension installed. */
    binDir: pathSchema,
    /** System user that runs Postgres when the sidecar is root; ignored otherwise. */
    osUser: z.string().min(1).default("postgres"),
    /** With certificates (tls) clients must use TLS, too; true: they needn't. Replication always does. */
    allowPlain: z.boolean().default(false),
    /** This node's own settings. The cluster's settings win over them, and those that safety rests on can't be changed. */
    settings: settingsSchema.default({}),
    /** These win over the cluster's settings: for a smaller machine, or if no node can start. */
    overrides: settingsSchema.optional(),
    /** Of Quorate's WAL records, for a cluster that this node founds. Data that exists keeps its id. */
    resourceManagerId: resourceManagerIdSchema.optional(),
    /** Of a cluster that this node founds. Data that exists keeps its locales. */
    locale: localeSchema.optional(),
  }),
  replication: z.strictObject({
    user: sqlNameSchema.default("quorate_replication"),
    passwordFile: pathSchema,
  }),
  app: z.strictObject({
    user: sqlNameSchema.default("app"),
    database: sqlNameSchema.default("app"),
    passwordFile: pathSchema,
  }),
  /** Monitoring's own account: it may see everything about the server, and nothing of the data. */
  monitor: z
    .strictObject({ user: sqlNameSchema.default("quorate_monitor"), passwordFile: pathSchema })
    .optional(),
  /** The gateways' account: it can read which roles may log in, and nothing else. Made with the first node's data. */
  gateway: z
    .strictObject({ user: sqlNameSchema.default("quorate_gateway"), passwordFile: pathSchema })
    .optional(),
  /** Settings of the gateway that the cluster takes over (docs/upgrade.md). Use `quorate cluster set` instead. */
  pooler: poolerSettingsSchema.optional(),
  /** Connections of Postgres that gateways don't get: for operators, monitoring and direct connections. */
  connections: z
    .strictObject({ reserved: z.number().int().min(0).max(10_000).default(defaultReservedConnections) })
    .prefault({}),
  /** Backups and the WAL archive (docs/backup.md); without it there are none. */
  backup: backupConfigSchema.optional(),
  /** The other shards, if this cluster is one. They have the same token or authority. */
  shards: z
    .array(
      z.strictObject({
        name: labelSchema,
        sidecars: z.array(
          z.strictObject({
            id: nodeIdSchema,
            host: z.string().min(1),
            grpcPort: portSchema,
            /** On this machine, for the materializer. */
            postgres: z.strictObject({ socketDirectory: z.string().min(1), port: portSchema }).optional(),
          }),
        ),
      }),
    )
    .optional(),
  /** In the place of `shards`, on machines: a file that lists all shards, home first (shard-list.ts). */
  shardsFile: pathSchema.optional(),
  /** What SIGTERM or SIGINT to the sidecar does to its Postgres. */
  onTerminate: z.enum(["stop", "leave"]).default("stop"),
  /** The leader suspends the cluster after this idle time (docs/fleet.md). */
  suspendAfterSeconds: z.int().min(1).optional(),
  /** How long a fast stop may write nothing before it becomes an immediate one. */
  stopTimeoutMs: z.number().int().min(100).max(600_000).default(20_000),
  logLevel: z.enum(["trace", "debug", "info", "warn", "error"]).default("info"),
});

/** What sidecar.json says, all paths absolute. */
export type SidecarConfig = z.infer<typeof sidecarConfigSchema>;
/** What may stand in sidecar.json (defaults left out). */
export type SidecarConfigInput = z.input<typeof sidecarConfigSchema>;

export const maxSocketPathBytes = 107;

export function loadSidecarConfig(file: string): SidecarConfig {
  const base = dirname(resolve(file));
  const config = parseConfigFile(file, sidecarConfigSchema, formats.sidecarConfig);
  const at = (path: string): string => resolve(base, path);
  const absolute: SidecarConfig = {
    ...config,
    ...(config.tokenFile === undefined ? {} : { tokenFile: at(config.tokenFile) }),
    ...(config.shardsFile === undefined ? {} : { shardsFile: at(config.shardsFile) }),
    dir: at(config.dir),
    postgres: { ...config.postgres, binDir: at(config.postgres.binDir) },
    replication: { ...config.replication, passwordFile: at(config.replication.passwordFile) },
    app: { ...config.app, passwordFile: at(config.app.passwordFile) },
    ...(config.monitor === undefined
      ? {}
      : { monitor: { ...config.monitor, passwordFile: at(config.monitor.passwordFile) } }),
    ...(config.gateway === undefined
      ? {}
      : { gateway: { ...config.gateway, passwordFile: at(config.gateway.passwordFile) } }),
    ...(config.tls === undefined
      ? {}
      : { tls: { ca: at(config.tls.ca), cert: at(config.tls.cert), key: at(config.tls.key) } }),
    ...(config.backup === undefined ? {} : { backup: absoluteBackupConfig(config.backup, at) }),
  };
  checkSidecarConfig(file, absolute);
  return withinRightsOfOwner(file, absolute);
}

/** The files besides sidecar.json that a sidecar reads. */
export function secretsOf(config: SidecarConfig): string[] {
  const { tokenFile, shardsFile, replication, app, monitor, gateway, tls, backup } = config;
  return [
    ...[tokenFile, shardsFile, tls?.ca, tls?.cert, tls?.key],
    ...[replication, app, monitor, gateway].map((each) => each?.passwordFile),
    ...[backup?.cipherKeyFile, backup?.tls?.caFile, backup?.tls?.certFile, backup?.tls?.keyFile],
    ...[backup?.repository, backup?.second?.repository].flatMap(filesOfRepository).map(([, file]) => file),
  ].filter((name) => typeof name === "string");
}

/** Root may read a file that a superuser of the database can write. It then acts for no other user than that one. */
export function withinRightsOfOwner(file: string, config: SidecarConfig): SidecarConfig {
  const owner = foreignOwner(dirname(resolve(file)), file);
  if (owner === undefined) {
    return config;
  }
  const [closed] = closedTo(owner, secretsOf(config));
  if (closed !== undefined) {
    throw new ConfigError(
      `${file} names ${closed}, which the node's user ${owner.name} can't read: if the name is right, let that user read it`,
    );
  }
  return { ...config, postgres: { ...config.postgres, osUser: owner.name } };
}

function checkSidecarConfig(file: string, config: SidecarConfig): void {
  const { tls, tokenFile } = config;
  const host = config.listen ?? config.host;
  if (!config.insecure && tls === undefined && (tokenFile === undefined || !isLoopback(host))) {
    throw new ConfigError(
      tokenFile === undefined
        ? `${file}: any program could control this sidecar: configure the cluster's token (tokenFile) or certificates (tls, see "quorate certs init"), or set "insecure": true`
        : `${file}: on ${host} the token would be sent unencrypted: configure certificates (tls, see "quorate certs init"), or set "insecure": true`,
    );
  }
  if (config.shards !== undefined && config.shardsFile !== undefined) {
    throw new ConfigError(`${file}: shardsFile takes the place of shards: remove one of them`);
  }
  const { pooler, poolerRead } = config.ports;
  const { postgres } = config.ports;
  const ports = Object.values(config.ports);
  if (new Set(ports).size !== ports.length) {
    throw new ConfigError(`${file}: all ports must be different`);
  }
  if (pooler !== undefined && config.gateway === undefined) {
    throw new ConfigError(
      `${file}: ports.pooler needs the gateways' account: add its passwordFile to the section gateway`,
    );
  }
  if (poolerRead !== undefined && pooler === undefined) {
    throw new ConfigError(`${file}: ports.poolerRead needs ports.pooler`);
  }
  const longest = `${config.dir}/run/.s.PGSQL.${postgres}`;
  const bytes = Buffer.byteLength(longest);
  if (bytes > maxSocketPathBytes) {
    throw new ConfigError(
      `${file}: the socket path ${longest} has ${bytes} bytes, but only ${maxSocketPathBytes} are allowed: choose a directory with a shorter path`,
    );
  }
  for (const name of Object.keys({ ...config.postgres.settings, ...config.postgres.overrides })) {
    if (protectedSettings.has(name)) {
      throw new ConfigError(
        `${file}: postgres.settings.${name} can't be changed, because the cluster's safety depends on it: remove this setting`,
      );
    }
  }
}
