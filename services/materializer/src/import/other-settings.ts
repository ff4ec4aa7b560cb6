/** The old server's settings that an import leaves behind, so that its check can name them. */
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import pg from "pg";
import { readFileSettings, readOwnSettings } from "../own-settings.ts";
import { about, type Maybe, warns } from "./finding.ts";
import { assignmentSql } from "./role-plan.ts";
import { plainValue, type SettingsPlan } from "./settings.ts";

/** `value`: null if a setting of our role hides the server's. `isOfSessions`: a database can have its own. */
type OtherSetting = { readonly name: string; readonly value: string | null; readonly isOfSessions: boolean };

export type OtherSettings = {
  /** Those that don't have PostgreSQL's default. */
  readonly changed: readonly OtherSetting[];
  /** No catalog but that of the files lists an application's own settings. */
  readonly hasReadFiles: boolean;
};

/** These describe the old machine and its place in a cluster. Some of them hold passwords. */
const ofMachine =
  /^(ssl|unix_socket_|krb_|archive_|recovery_|restore_|primary_|syslog_|quorate|(data|log)_directory$|(config|hba|ident|external_pid)_file$|(listen_addresses|port|cluster_name|wal_level|synchronous_standby_names|max_stack_depth|application_name|client_encoding)$|transaction_(isolation|read_only|deferrable)$)|passw(or)?d$|secret|conninfo/;

/** A session's own values hide their source, so they are reset for a moment. */
const serversSql = `select lower(name) as name, current_setting(name) as value, source,
    context in ('user', 'superuser') as "isOfSessions", setting is distinct from boot_val as "isChanged"
  from pg_settings where context <> 'internal'`;

type Row = { name: string; value: string; source: string; isOfSessions: boolean; isChanged: boolean };

/** No transaction may be open. */
async function readServers(session: pg.Client): Promise<Row[]> {
  const { rows } = await session.query<Row>(serversSql);
  const resets = rows
    .filter(({ name, source }) => source === "session" && !ofMachine.test(name))
    .map(({ name }) => `set local ${pg.escapeIdentifier(name)} to default;`);
  const results = await session.query<Row>(`begin; ${resets.join("")} ${serversSql}; rollback`);
  return [results].flat().flatMap((each) => each.rows);
}

/** Without those in `known`, which change results. */
export async function readOtherSettings(
  session: pg.Client,
  known: readonly string[],
): Promise<OtherSettings> {
  const [rows, files] = [await readServers(session), await readFileSettings(session)];
  const isWanted = (name: string): boolean => !ofMachine.test(name) && !known.includes(name);
  const changed = new Map<string, OtherSetting>();
  for (const { name, value, source, isOfSessions, isChanged } of rows) {
    if (/^(configuration file|command line)$/.test(source) && isChanged) {
      changed.set(name, { name, value, isOfSessions });
    } else if (/^(database )?user$/.test(source) && files === undefined && isWanted(name)) {
      const isCertain = (await readOwnSettings(session, [name])).get(name)?.isCertain;
      if (isCertain === false) {
        changed.set(name, { name, value: null, isOfSessions });
      }
    }
  }
  for (const [name, value] of files ?? []) {
    const row = rows.find((each) => each.name === name);
    if (row === undefined || /^(database )?user$/.test(row.source)) {
      changed.set(name, { name, value, isOfSessions: row?.isOfSessions ?? false });
    }
  }
  return {
    changed: [...changed.values()].filter(({ name }) => isWanted(name)),
    hasReadFiles: files !== undefined,
  };
}

/** Those that this cluster has otherwise. `session` is on any of our databases. */
export async function leftBehind(session: pg.Client, { changed }: OtherSettings): Promise<OtherSetting[]> {
  const ours = new Map((await readServers(session)).map(({ name, value }) => [name, value]));
  return changed.filter(
    ({ name, value }) => value === null || plainValue(name, value) !== plainValue(name, ours.get(name) ?? ""),
  );
}

export type LeftSettings = readonly OtherSetting[];

export function judgeOtherSettings(
  { hasReadFiles }: OtherSettings,
  left: LeftSettings,
  { unknown }: SettingsPlan,
  { database, source }: ImportSpec,
): Maybe[] {
  const all = [...unknown.map((each) => ({ ...each, isOfSessions: true })), ...left];
  const mendOf = ({ name, value, isOfSessions }: OtherSetting): string => {
    if (value === null) {
      return `-- ${name}: the server's value is hidden by that of ${source.user}`;
    }
    return isOfSessions
      ? `ALTER DATABASE ${pg.escapeIdentifier(database)} SET ${assignmentSql(name, value)}; -- here, if you want it`
      : `-- ${name} = ${pg.escapeLiteral(value)}: use "quorate cluster set", if you want it`;
  };
  const names = all.map(({ name }) => name);
  return [
    about(warns, "server_settings", names, "These settings of the server aren't imported", all.map(mendOf)),
    !hasReadFiles &&
      warns(
        "custom_settings",
        `${source.user} can't read the server's configuration files. A custom setting in them, such as myapp.mode, is imported only if stored code names it.`,
        `GRANT SELECT ON pg_file_settings TO ${pg.escapeIdentifier(source.user)};`,
        `GRANT EXECUTE ON FUNCTION pg_show_all_file_settings() TO ${pg.escapeIdentifier(source.user)};`,
        "Or give such settings to the database, with ALTER DATABASE … SET.",
      ),
  ];
}
