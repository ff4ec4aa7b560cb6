/** The configuration of Postgres as text. Pure. */

import { commandWord } from "@quorate/backup/archive-command.ts";
import { targetNames } from "@quorate/backup/archive-replay.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { peerNames, socketDirectorySetting } from "@quorate/common";
import { gatewayKeyHash } from "@quorate/config/gateway-key.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { defaultSettings, type Setting, type Settings } from "@quorate/config/postgres-settings.ts";
import { acceptedOf, readSecretState } from "@quorate/config/secret-rotation.ts";
import { isShard } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { quoteConfigValue } from "@quorate/wire/quote.ts";
import { copierSlot } from "./slots/slot-plan.ts";
import { hasStatistics, statisticsSettings } from "./statement-statistics.ts";

/** This role runs SQL on the node's own socket (sidecar/behaviour.md). */
export const controlUser = "quorate_control";

/** The cluster's safety depends on these. They are on the command line, where ALTER SYSTEM can't change them. */
export function safetySettings(config: SidecarConfig, paths: NodePaths): Settings {
  return {
    // For all other parts, "::" includes IPv4.
    listen_addresses: config.listen === "::" ? "*" : (config.listen ?? config.host),
    port: config.ports.postgres,
    unix_socket_directories: socketDirectorySetting(paths.run),
    wal_level: "logical",
    fsync: true,
    full_page_writes: true,
    hot_standby: true,
    restart_after_crash: false,
    recovery_target_timeline: "latest",
    synchronous_standby_names: "",
    primary_slot_name: copierSlot,
    "quorate.node_id": config.node.id,
    "quorate.control_socket": paths.controlSocket,
    // The lease must be the same on all nodes, because a coordinator that replaces a leader without fencing it waits
    // this long.
    "quorate.lease": "500ms",
    ...tlsSettings(config, paths),
    ...archiveSettings(config, paths),
  };
}

/** The files may change at any time; Postgres reads them again at a SIGHUP. */
function tlsSettings({ tls }: SidecarConfig, paths: NodePaths): Settings {
  if (tls === undefined) {
    return { ssl: false };
  }
  const { ca, cert, key } = paths.tls;
  return {
    ssl: true,
    ssl_ca_file: ca,
    ssl_cert_file: cert,
    ssl_key_file: key,
    ssl_min_protocol_version: "TLSv1.2",
  };
}

/** Only a leader's archiver pushes ("on", not "always"), and only what the quorum has committed. */
function archiveSettings({ backup, host }: SidecarConfig, paths: NodePaths): Settings {
  if (backup === undefined) {
    return {};
  }
  return {
    archive_mode: "on",
    archive_command: `${commandWord(backupPaths(paths.root, backup, host).pushScript)} %p`,
    archive_timeout: `${backup.archive.timeoutSeconds}s`,
  };
}

/** shared_preload_libraries with our library in it, first, whatever else the operator wants there. */
export function preloadLibraries(wanted: Setting | undefined): string {
  const others = String(wanted ?? "")
    .split(",")
    .map((name) => name.trim())
    .filter((name) => name !== "" && name !== "quorate");
  return ["quorate", ...others].join(",");
}

/** A cluster that was created with pg_stat_statements keeps it, too, because its views fail without the library. */
function librariesOf({ postgres }: SidecarConfig, paths: NodePaths): string {
  const wanted = preloadLibraries(postgres.settings["shared_preload_libraries"]);
  const isMissing = hasStatistics(paths.data) && !/\bpg_stat_statements\b/.test(wanted);
  return isMissing ? `${wanted},pg_stat_statements` : wanted;
}

/** The operator may do without copies of logical slots. */
export function copiesSlots({ postgres }: SidecarConfig): boolean {
  const { sync_replication_slots: wanted = true } = postgres.settings;
  return !/^(off|false|no|0)$/i.test(String(wanted));
}

/** These go only into the file, because every user of the machine can read the arguments. */
function shardSettings(config: SidecarConfig): Settings {
  const { gateway } = config;
  return !isShard(config) || gateway === undefined
    ? {}
    : {
        "quorate.gateway_key_hash": acceptedOf(readSecretState(gateway.passwordFile, "gateway.passwordFile"))
          .map(gatewayKeyHash)
          .join(),
      };
}

/** What the sidecar has decided (tuning/). An operator's settings win over `sizes`, and are considered in `limits`. */
export type Tuned = { readonly note: string; readonly sizes: Settings; readonly limits: Settings };

export function quorateConf(config: SidecarConfig, paths: NodePaths, tuned?: Tuned): string {
  const settings: Settings = {
    ...defaultSettings,
    ...(hasStatistics(paths.data) && statisticsSettings(config)),
    ...tuned?.sizes,
    ...config.postgres.settings,
    ...tuned?.limits,
    ...safetySettings(config, paths),
    ...shardSettings(config),
    shared_preload_libraries: librariesOf(config, paths),
  };
  const lines = Object.entries(settings).map(([name, value]) => `${name} = ${quoteSetting(value)}`);
  return [
    '# Written by the sidecar: use "quorate cluster set" instead.',
    ...(tuned === undefined ? [] : [`# ${tuned.note}`]),
    ...lines,
    `include_if_exists '${leaderConfFile}'`,
    "",
  ].join("\n");
}

/**
 * Guides to backups and other installations' postgresql.conf often set these. On a node they would end replay, stop
 * archiving or name other data. They are on the command line, so that only the node's sidecar.json can change them.
 */
function shieldedSettings({ postgres, backup }: SidecarConfig, { data }: NodePaths): Settings {
  const usual: Settings = {
    ...Object.fromEntries(targetNames.map((name) => [name, ""])),
    restore_command: "",
    ...(backup === undefined ? {} : { archive_library: "" }),
    data_directory: data,
    hba_file: `${data}/pg_hba.conf`,
    ident_file: `${data}/pg_ident.conf`,
  };
  const all = Object.entries(usual).map(([name, value]) => [name, postgres.settings[name] ?? value] as const);
  // Empty values come first, because Postgres takes even an empty target after another one for a second target.
  return Object.fromEntries(all.sort(([, a], [, b]) => Number(a !== "") - Number(b !== "")));
}

/** Arguments for `postgres`. */
export function postgresArguments(config: SidecarConfig, paths: NodePaths, limits: Settings = {}): string[] {
  // Postgres would need the resolver for a name.
  const listened = peerNames.lastOf(config.listen ?? config.host);
  const settings: Settings = {
    ...limits,
    ...shieldedSettings(config, paths),
    ...safetySettings(config, paths),
    ...(listened.length > 0 && { listen_addresses: listened.join() }),
    shared_preload_libraries: librariesOf(config, paths),
    // Tablespaces whose directory this machine lacks go here (extension/src/backup/restoring.c).
    "quorate.restoring_tablespaces": `${paths.root}/tablespaces`,
    // This is in no file, because a copy of the data must not take itself for a node.
    "quorate_own.directory": paths.own,
    // This adds a socket for the node's own gateway there (extension/src/logins/gateway_socket.c).
    ...(config.ports.pooler !== undefined && { "quorate_own.address": config.host }),
  };
  const pairs = Object.entries(settings).flatMap(([name, value]) => ["-c", `${name}=${settingText(value)}`]);
  return ["-D", paths.data, ...pairs];
}

function settingText(value: Setting): string {
  if (typeof value === "boolean") {
    return value ? "on" : "off";
  }
  return String(value);
}

export function quoteSetting(value: Setting): string {
  return quoteConfigValue(settingText(value));
}

/**
 * Only Postgres's owner can enter the directory of the local socket. Over TCP a password is required, and with
 * certificates also TLS, except from the same machine. Other nodes also show their certificate. Roles that don't need
 * TCP are always refused there.
 */
export function pgHba(config: SidecarConfig): string {
  const { user } = config.replication;
  const rule = (type: string, database: string, who: string, address: string, method: string): string =>
    [type.padEnd(9), database.padEnd(11), who.padEnd(19), address.padEnd(8), method].join(" ").trimEnd();
  const everybody =
    config.tls === undefined || config.postgres.allowPlain
      ? [rule("host", "all", "all", "all", "scram-sha-256")]
      : [
          rule("hostssl", "all", "all", "all", "scram-sha-256"),
          rule("host", "all", "all", "samehost", "scram-sha-256"),
        ];
  return [
    "# Written by the sidecar at each start of Postgres.",
    rule("# TYPE", "DATABASE", "USER", "ADDRESS", "METHOD"),
    rule("local", "all", "all", "", "trust"),
    rule("local", "replication", "all", "", "trust"),
    rule("host", "all", `postgres,${controlUser}`, "all", "reject"),
    config.tls === undefined
      ? rule("host", "replication", user, "all", "scram-sha-256")
      : rule("hostssl", "replication", user, "all", "scram-sha-256 clientcert=verify-ca"),
    // The slot sync worker connects here. It may read the list of slots, and nothing else.
    config.tls === undefined
      ? rule("host", "postgres", user, "all", "scram-sha-256")
      : rule("hostssl", "postgres", user, "all", "scram-sha-256 clientcert=verify-ca"),
    rule("host", "all", user, "all", "reject"),
    rule("host", "replication", "all", "all", "reject"),
    ...everybody,
    "",
  ].join("\n");
}

/** This file in the data directory names the server from which logical slots are copied. */
export const leaderConfFile = "quorate-leader.conf";

export const includeLine = "include 'quorate.conf'";

/** postgresql.conf with our include as its last line, exactly once. */
export function withInclude(postgresqlConf: string): string {
  const kept = postgresqlConf.split("\n").filter((line) => line.trim() !== includeLine);
  while (kept.at(-1) === "") {
    kept.pop();
  }
  return [...kept, includeLine, ""].join("\n");
}
