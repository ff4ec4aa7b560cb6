/**
 * The settings that a database gives its application. Indexes, checks, generated columns and materialized views may call
 * functions that depend on them, whatever their label says. So they are computed under these, not under `sessionSettings`.
 */
import pg from "pg";
import { type Session, textSettings } from "./server.ts";

/** `isCertain`: false if a setting of our own role or connection hides the server's. `value` is then that one. */
export type OwnSetting = { readonly value: string; readonly isCertain: boolean };

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

const ofDatabaseSql = `select split_part(each, '=', 1) as name, substr(each, strpos(each, '=') + 1) as value
  from pg_db_role_setting, unnest(setconfig) each
  where setrole = 0 and setdatabase in (0, (select oid from pg_database where datname = current_database()))
  order by setdatabase`;
const mayReadFilesSql = `select where has_table_privilege('pg_file_settings', 'select')
  and has_function_privilege('pg_show_all_file_settings()', 'execute')`;

const valuesOf = async (session: Session, sql: string): Promise<Map<string, string>> =>
  new Map((await session.query(sql)).rows.map(({ name, value }) => [name.toLowerCase(), value]));

/** What the configuration files set, by names in lower case. Undefined: we may not read them. */
export async function readFileSettings(session: Session): Promise<Map<string, string> | undefined> {
  return (await session.query(mayReadFilesSql)).rowCount === 0
    ? undefined
    : valuesOf(
        session,
        "select name, setting as value from pg_file_settings where error is null order by seqno",
      );
}

/** As a role without settings gets them. `names` are PostgreSQL's own, in lower case. No transaction may be open. */
export async function readOwnSettings(
  session: Session,
  names: readonly string[],
): Promise<Map<string, OwnSetting>> {
  const resets = names.map((name) => `set local ${name} to default;`).join("");
  const results =
    await session.query(`begin; ${resets} select name, setting, source, boot_val from pg_catalog.pg_settings
    where pg_catalog.lower(name) operator(pg_catalog.=) any (${literal(`{${names}}`)}); rollback`);
  const own = new Map<string, OwnSetting>();
  let below: readonly [Map<string, string>, Map<string, string> | undefined] | undefined;
  for (const { name: spelled, setting, source, boot_val: usual } of [results]
    .flat()
    .flatMap(({ rows }) => rows)) {
    const name = spelled.toLowerCase();
    if (/^(user|database user|client)$/.test(source)) {
      below ??= [await valuesOf(session, ofDatabaseSql), await readFileSettings(session)];
      const [ofDatabase, ofFiles] = below;
      const value = ofDatabase.get(name) ?? (ofFiles && (ofFiles.get(name) ?? usual));
      own.set(name, { value: value ?? setting, isCertain: value !== undefined });
    } else {
      own.set(name, { value: setting, isCertain: true });
    }
  }
  return own;
}

/** Statements that change a session's settings. Under each of them it reads the text that `sessionSettings` writes. */
export type Computing = {
  /** The application's. */
  readonly own: string;
  /** As near to them as is possible while unequal values have unequal texts. */
  readonly exact: string;
  /** Those of `sessionSettings`. */
  readonly portable: string;
};

/** Money is missing: its text can be read only under the setting that has written it. */
const computingNames = [
  "timezone",
  "datestyle",
  "intervalstyle",
  "bytea_output",
  "extra_float_digits",
] as const;

const setSql = (values: Readonly<Record<string, string>>): string =>
  Object.entries(values)
    .map(([name, value]) => `set ${quoted(name)} = ${literal(value)};`)
    .join("");

const plainValues = async (session: Session, names: readonly string[]): Promise<Record<string, string>> =>
  Object.fromEntries([...(await readOwnSettings(session, names))].map(([name, { value }]) => [name, value]));

export async function readComputing(session: Session): Promise<Computing> {
  const own = await plainValues(session, computingNames);
  const order = /dmy|euro|german/i.test(own["datestyle"] ?? "")
    ? "DMY"
    : /ymd/i.test(own["datestyle"] ?? "")
      ? "YMD"
      : "MDY";
  // All values above zero mean the same.
  const digits = Math.min(1, Number(own["extra_float_digits"]));
  return {
    own: setSql({ ...own, extra_float_digits: String(digits) }),
    exact: setSql({ ...own, datestyle: `ISO, ${order}`, extra_float_digits: "1" }),
    portable: setSql(Object.fromEntries(computingNames.map((name) => [name, textSettings[name]]))),
  };
}

/** For a session that builds indexes, fills views or analyzes, and gets no rows from another one. */
export async function useOwnSettings(session: Session): Promise<void> {
  await session.query(setSql(await plainValues(session, [...computingNames, "lc_monetary"])));
}

/** For `work` that reads a user's constants, in an open transaction: dates mean what they mean to the application. */
export async function readingConstants<T>(session: Session, work: () => Promise<T>): Promise<T> {
  await session.query("set local timezone to default; set local datestyle to default");
  const result = await work();
  await session.query(
    `set local timezone = '${textSettings.timezone}'; set local datestyle = '${textSettings.datestyle}'`,
  );
  return result;
}
