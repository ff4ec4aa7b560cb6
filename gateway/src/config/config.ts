/** The gateway's configuration as it works with it: checked, with absolute paths and what follows from other values. */

import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { formats, parseStored } from "@quorate/common";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import type { Announcement } from "@quorate/config/topology.ts";
import type { z } from "zod";
import { isIn, readAddress, readNetwork } from "./address.ts";

type Checked = z.infer<typeof gatewayConfigSchema>;
export type Config = Omit<Checked, "pool"> & {
  readonly pool: Checked["pool"] & { readonly total: number };
};

export type FleetConfig = NonNullable<Config["fleet"]>;

/** Within PostgreSQL's default of max_connections. */
const totalWithoutLeases = 90;
const totalWithLeases = 10_000;

export class ConfigError extends Error {}

/** `base`: the directory that relative paths in it start from. */
export function parseConfig(value: unknown, base = "."): Config {
  const result = parseStored(formats.gatewayConfig, gatewayConfigSchema, value, "the configuration");
  if (!result.success) {
    const problems = result.error.issues.map(
      (issue) => `${issue.path.join(".") || "(top)"}: ${issue.message}`,
    );
    throw new ConfigError(`the configuration is not valid: ${problems.join("; ")}`);
  }
  const config = result.data;
  if (config.server === undefined && config.sidecars.length === 0) {
    throw new ConfigError("the configuration has neither a server nor sidecars");
  }
  const { fleet } = config;
  if (fleet !== undefined && (config.workers > 1 || config.shards?.length || config.upgrade)) {
    throw new ConfigError(
      "fleet can't be combined with shards, upgrade or several workers: run more gateways instead",
    );
  }
  if (fleet !== undefined && config.authentication.method !== "scram") {
    throw new ConfigError("fleet needs the authentication method scram");
  }
  const { logins } = config;
  if (logins !== undefined && (fleet !== undefined || config.authentication.method !== "scram")) {
    throw new ConfigError("logins needs the authentication method scram, and can't be combined with fleet");
  }
  if ((logins?.ldap?.bindDn === undefined) !== (logins?.ldap?.passwordFile === undefined)) {
    throw new ConfigError("logins.ldap needs both bindDn and passwordFile, or neither");
  }
  const at = (name: string): string => path.resolve(base, name);
  const { sidecarTls, sidecarTokenFile, tls, authentication, rest } = config;
  const leases = config.budget.lease && config.sidecars.length > 0;
  const total = config.pool.total ?? (leases ? totalWithLeases : totalWithoutLeases);
  return {
    ...config,
    pool: { ...config.pool, total },
    ...(fleet && { fleet: { ...fleet, keyFile: at(fleet.keyFile), mapFile: at(fleet.mapFile) } }),
    ...(sidecarTls && {
      sidecarTls: { ca: at(sidecarTls.ca), cert: at(sidecarTls.cert), key: at(sidecarTls.key) },
    }),
    ...(sidecarTokenFile !== undefined && { sidecarTokenFile: at(sidecarTokenFile) }),
    ...(rest && {
      rest: {
        ...rest,
        ...(rest.passwordFile !== undefined && { passwordFile: at(rest.passwordFile) }),
        ...(rest.jwtSecretFile !== undefined && { jwtSecretFile: at(rest.jwtSecretFile) }),
      },
    }),
    ...(logins?.ldap?.passwordFile !== undefined && {
      logins: { ...logins, ldap: { ...logins.ldap, passwordFile: at(logins.ldap.passwordFile) } },
    }),
    ...(tls && { tls: { ...tls, certFile: at(tls.certFile), keyFile: at(tls.keyFile) } }),
    ...(authentication.passwordFile !== undefined && {
      authentication: { ...authentication, passwordFile: at(authentication.passwordFile) },
    }),
  };
}

/** A gateway that runs keeps these. */
const untilRestart = [
  "listen",
  "server",
  "upgrade",
  "metrics",
  "workers",
  "transport",
  "runAs",
  "log",
  "sidecarTls",
  "sidecarTokenFile",
] as const;

type Shards = NonNullable<Config["shards"]>;

/** With an empty list, home is the only shard so far. */
export const servesShards = ({ shards, fleet }: Config): boolean =>
  shards !== undefined && fleet === undefined;

/** The file's entries win. `announced`: undefined while home has named no shards. */
export function withAnnounced(config: Config, announced: Announcement["others"] | undefined): Config {
  if (announced === undefined) {
    return config;
  }
  const { shards = [] } = config;
  const more = announced
    .filter(({ name }) => !shards.some((each) => each.name === name))
    .map(({ name, sidecars }) => ({
      name,
      sidecars: sidecars.map(({ host, grpcPort }) => ({ host, grpcPort })),
    }));
  return { ...config, shards: [...shards, ...more] };
}

/** Shards may come and go, and their sidecars may change. */
const canFollow = (now: Shards, fresh: Shards): boolean =>
  now.every(({ name, server }) =>
    fresh.every((each) => each.name !== name || isDeepStrictEqual(each.server, server)),
  );

/** What a gateway that runs with `now` makes of a new configuration, and the settings that wait for its restart. */
export function whileRunning(now: Config, fresh: Config): { config: Config; waiting: readonly string[] } {
  if (now.fleet !== undefined && fresh.authentication.method !== "scram") {
    throw new ConfigError("a fleet's gateway needs the authentication method scram until it is restarted");
  }
  if (now.fleet !== undefined && fresh.logins !== undefined) {
    throw new ConfigError("a fleet's gateway can't have logins until it is restarted");
  }
  const { keepMs } = now.authentication;
  const kept = Object.fromEntries(untilRestart.map((name) => [name, now[name]]));
  const sameFleet = now.fleet?.mapFile === fresh.fleet?.mapFile;
  // Sessions in sharded databases can't go on without shards.
  const sameShards =
    (now.shards === undefined || fresh.shards !== undefined) &&
    canFollow(now.shards ?? [], fresh.shards ?? []);
  return {
    config: {
      ...fresh,
      ...kept,
      ...(!sameFleet && { fleet: now.fleet }),
      ...(!sameShards && { shards: now.shards }),
      authentication: { ...fresh.authentication, keepMs },
    },
    waiting: [
      ...untilRestart.filter((name) => !isDeepStrictEqual(now[name], fresh[name])),
      ...(sameFleet ? [] : ["fleet"]),
      ...(sameShards ? [] : ["shards"]),
      ...(fresh.authentication.keepMs === keepMs ? [] : ["authentication.keepMs"]),
    ],
  };
}

/** Other machines can connect to it, and what they send can be read on the way. */
export function isOpenWithoutTls({ listen: { host }, tls, access, authentication }: Config): boolean {
  const address = readAddress(host);
  const isLocal =
    address === undefined ? host === "localhost" : ownAddresses.some((own) => isIn(address, own));
  const rulesDecide = authentication.pgHba || access?.some(({ type }) => type !== "host");
  return !isLocal && (tls === undefined || !(tls.required || rulesDecide));
}
const ownAddresses = ["127.0.0.0/8", "::1"].map(readNetwork);
