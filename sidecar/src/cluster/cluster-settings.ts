/**
 * Checks, loads and shows the cluster's settings on one node, and falls back to the previous ones if Postgres can't
 * start with them.
 */

import { stat } from "node:fs/promises";
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { limitNames, limitsIn } from "@quorate/backup/control-file.ts";
import { codeOf, messageOf, poll, readLastExit, runAsPostgres } from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { pausedSetting } from "@quorate/config/paused-libraries.ts";
import { defaultSettings, type Settings, whyNotForAll } from "@quorate/config/postgres-settings.ts";
import { isShard } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ReplyOf, RequestOf } from "@quorate/proto/management.ts";
import { safetySettings } from "../settings.ts";
import { endedOverLimits, whyTooLow } from "../tuning/limits.ts";
import { refuse } from "./record-store.ts";

const timeoutMs = 20_000;

/**
 * New settings are on trial until their rollout has ended. If Postgres can't start with them, it starts with the
 * previous ones. Otherwise a single node, or all nodes after a power cut, could never take them back.
 */
export class SettingsOnTrial {
  readonly #record: () => ClusterRecord;
  /** These are the settings of the start that is under way. */
  #starting: Settings | undefined;
  #failed: { readonly settings: Settings; readonly why: string } | undefined;

  constructor(record: () => ClusterRecord) {
    this.#record = record;
  }

  get record(): ClusterRecord {
    return this.#record();
  }

  /** Why the record's settings are not in use. */
  get failure(): string | undefined {
    const { settings, previousSettings } = this.#record();
    return previousSettings !== null && isDeepStrictEqual(this.#failed?.settings, settings)
      ? this.#failed?.why
      : undefined;
  }

  get current(): Settings {
    const { settings, previousSettings } = this.#record();
    return this.failure === undefined ? settings : (previousSettings ?? settings);
  }

  /** If the previous settings fail, too, both are tried in turn. */
  beforeStart(lastExit: string | null): void {
    const { settings, previousSettings } = this.#record();
    const onTrial = !isDeepStrictEqual(previousSettings ?? settings, settings);
    const refused =
      onTrial && lastExit !== null && readLastExit(lastExit).how === "exited" && !endedOverLimits(lastExit);
    this.#failed =
      this.#starting !== undefined && refused ? { settings: this.#starting, why: lastExit } : undefined;
    this.#starting = this.current;
  }

  cameUp(): void {
    this.#starting = undefined;
  }
}

export async function askProgram(
  { postgres }: SidecarConfig,
  program: string,
  args: string[],
): Promise<string> {
  const options = { cwd: "/", env: { LC_ALL: "C" }, timeoutMs };
  return (
    await runAsPostgres(path.join(postgres.binDir, program), args, options, postgres.osUser)
  ).stdout.trim();
}

/**
 * Returns why a program of Postgres has refused, in its own words, or an empty string. Mistakes in files have the
 * level LOG.
 */
export function postgresSaid(error: unknown): string {
  const lines = messageOf(error).matchAll(/\b(?:LOG|FATAL|DETAIL|HINT): +(.+)/g);
  return [...lines].map(([, text]) => text).join("; ");
}

/** Lets PostgreSQL itself parse the settings, without starting a server. */
export async function checkSettings(
  config: SidecarConfig,
  { settings, without }: RequestOf<"checkSettings">,
  nodes = 1,
): Promise<void> {
  const paths = nodePaths(config.dir);
  const own = Object.entries(config.postgres.settings).filter(([name]) => !without.includes(name));
  const all = { ...defaultSettings, ...Object.fromEntries(own), ...settings, config_file: "/dev/null" };
  const values = Object.entries(all).flatMap(([name, value]) => ["-c", `${name}=${value}`]);
  const show = (name: string): Promise<string> =>
    askProgram(config, "postgres", ["-C", name, "-D", "/", ...values]).catch((error: unknown) => {
      throw refuse(
        `PostgreSQL refuses the settings of ${config.node.id}: ${postgresSaid(error) || messageOf(error)}`,
      );
    });
  for (const name of Object.keys(settings)) {
    const why = await whyNotForAll(name, () => show(name), Object.keys(safetySettings(config, paths)));
    if (why !== undefined) {
      throw refuse(why);
    }
  }
  // To show any one value, PostgreSQL has to parse all of them.
  const limits: Record<string, number> = { max_connections: Number(await show("max_connections")) };
  const given = limitNames.filter((name) => Object.hasOwn(settings, name));
  if (given.length === 0) {
    return;
  }
  const logged = limitsIn(await askProgram(config, "pg_controldata", ["-D", paths.data]).catch(() => ""));
  for (const name of given) {
    limits[name] = Number(await show(name));
  }
  const lowered = given.filter((name) => (limits[name] ?? 0) < (logged[name] ?? 0));
  if (lowered.length === 0) {
    return;
  }
  const ofPostgres =
    Number(await show("superuser_reserved_connections")) + Number(await show("reserved_connections"));
  const needs = {
    nodes,
    reservedConnections: ofPostgres + config.connections.reserved,
    preparedTransactions: (await askPostgres(config, "select from pg_prepared_xacts").catch(() => [])).length,
    isShard: isShard(config),
  };
  const [why] = lowered.flatMap((name) => whyTooLow(name, limits, needs) ?? []);
  if (why !== undefined) {
    throw refuse(why);
  }
}

export function askPostgres({ dir, ports }: SidecarConfig, sql: string, ...values: string[]) {
  const server = { socketDirectory: nodePaths(dir).run, port: ports.postgres };
  return localQuery(server, sql, {
    values,
    applicationName: "quorate sidecar",
    statementTimeoutMs: timeoutMs,
  });
}

/** The cluster's own sessions load no libraries, and are known by their names (extension/src/logins/own_logins.c). */
async function tryUsersLogin({ dir, ports, node }: SidecarConfig): Promise<void> {
  const server = { socketDirectory: nodePaths(dir).run, port: ports.postgres };
  const options = "-c default_transaction_isolation=read\\ committed";
  await localQuery(server, "select", { applicationName: "trial of settings", options }).catch(
    (error: unknown) => Promise.reject(refuse(`users' logins fail on ${node.id}: ${messageOf(error)}`)),
  );
}

/**
 * A few settings of the asking session are its own. For those, the line that Postgres has accepted is shown. The list
 * of paused libraries takes effect through shared_preload_libraries.
 */
const shownSql = `
  select n.name, f.error, f.sourcefile like '%.auto.conf' as altered,
    case n.name when '${pausedSetting}' then (select pending_restart from pg_settings where name = 'shared_preload_libraries')
      else coalesce(s.pending_restart, false) end as pending,
    case when s.source = 'client' then coalesce(f.setting, s.boot_val) else current_setting(n.name, true) end as value
  from json_array_elements_text($1) n(name)
  left join pg_settings s on lower(s.name) = n.name
  left join lateral (select * from pg_file_settings where lower(name) = n.name order by seqno desc limit 1) f on true`;

/** Waits until Postgres has read quorate.conf as it is now. `adopted`: the limits that are above their settings. */
export async function showSettings(
  config: SidecarConfig,
  names: readonly string[],
  adopted: readonly string[] = [],
): Promise<ReplyOf<"showSettings">> {
  const { mtimeMs } = await stat(path.join(nodePaths(config.dir).data, "quorate.conf"));
  const loaded = "select 1 where extract(epoch from pg_conf_load_time()) * 1000 >= $1";
  const whileStarting = (error: unknown) => (codeOf(error) === "57P03" ? [] : Promise.reject(error));
  const hasRead = async () =>
    (await askPostgres(config, loaded, String(mtimeMs)).catch(whileStarting)).length > 0;
  await poll(hasRead, {
    what: `Postgres of ${config.node.id} to read its settings`,
    timeoutMs,
  });
  if (names.some((name) => /^(session|local)_preload_libraries$/.test(name))) {
    await tryUsersLogin(config);
  }
  const rows = await askPostgres(config, shownSql, JSON.stringify(names));
  return rows.map(({ name, value, pending, error, altered }) => {
    if (altered === true) {
      throw refuse(
        `ALTER SYSTEM has set ${name} on ${config.node.id}: remove it from postgresql.auto.conf there`,
      );
    }
    if (error !== null && pending !== true) {
      throw refuse(`Postgres of ${config.node.id} refuses ${name}: ${error}`);
    }
    const own = Object.hasOwn(config.postgres.overrides ?? {}, String(name));
    const isHigh = adopted.includes(String(name));
    return {
      name: String(name),
      value: own ? `${value} (its own override)` : (value as string | null),
      needsRestart: pending === true && !isHigh,
      isHigh: isHigh && !own,
    };
  });
}
