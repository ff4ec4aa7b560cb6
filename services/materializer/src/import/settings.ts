/** The old server's settings that change results. Those that this cluster has otherwise become the database's. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { readFileSettings, readOwnSettings } from "../own-settings.ts";
import { column, isNotOfExtension, isUserSchema } from "./catalog.ts";
import { assignmentSql } from "./role-plan.ts";

const ofPostgres = [
  ...["timezone", "timezone_abbreviations", "datestyle", "intervalstyle"],
  ...["lc_monetary", "lc_numeric", "lc_time", "default_text_search_config", "search_path"],
  ...["default_transaction_isolation", "default_transaction_deferrable"],
  ...["extra_float_digits", "bytea_output", "xmlbinary", "xmloption", "array_nulls", "backslash_quote"],
  ...["standard_conforming_strings", "quote_all_identifiers", "transform_null_equals"],
  ...["row_security", "gin_fuzzy_search_limit", "check_function_bodies"],
];

const ofExtensions = [
  ...["similarity_threshold", "word_similarity_threshold", "strict_word_similarity_threshold"].map(
    (name) => `pg_trgm.${name}`,
  ),
  ...["plpgsql.variable_conflict", "hnsw.ef_search", "hnsw.iterative_scan", "ivfflat.probes"],
];

/** No catalog lists an application's own settings, so they are looked for in its definitions. */
const namedSql = `select distinct lower(found[1]) from (
    select coalesce(pg_get_function_sqlbody(p.oid), prosrc) from pg_proc p
      where ${isUserSchema("pronamespace")} and ${isNotOfExtension("pg_proc", "p.oid")}
    union all select concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) from pg_policy
    union all select pg_get_expr(adbin, adrelid) from pg_attrdef where adbin::text ~ ':funcid (2077|3294) '
    union all select pg_get_constraintdef(oid) from pg_constraint where conbin::text ~ ':funcid (2077|3294) '
    union all select pg_get_triggerdef(oid) from pg_trigger where tgqual::text ~ ':funcid (2077|3294) '
    union all select pg_get_expr(typdefaultbin, 0) from pg_type where typdefaultbin::text ~ ':funcid (2077|3294) '
    union all select pg_get_expr(proargdefaults, 0) from pg_proc where proargdefaults::text ~ ':funcid (2077|3294) '
    union all select pg_get_ruledef(oid) from pg_rewrite where oid >= 16384 and ev_action::text ~ ':funcid (2077|3294) '
  ) texts (text), regexp_matches(text, 'current_setting\\s*\\(\\s*''+(\\w+(?:\\.\\w+)+)''', 'gi') found`;

/** Those of roles and databases are carried as they are. Of what a loaded library has left unset, nothing is. */
const customSql = `select name, current_setting(name, true) as value from unnest($1::text[]) name
  where name !~ '^quorate' and current_setting(name, true) <> ''
    and name not in (select lower(name) from pg_settings where source = 'default' or name <> all ($2))
    and name not in (select lower(split_part(unnest(setconfig), '=', 1)) from pg_db_role_setting
      where setrole in (0, (select oid from pg_roles where rolname = session_user))
        and setdatabase in (0, (select oid from pg_database where datname = current_database())))`;

export type ResultSettings = {
  /** By names in lower case, as a role without settings gets them. */
  readonly values: Readonly<Record<string, string>>;
  /** A setting of the importing role or of its connection hides these. */
  readonly hidden: readonly string[];
};

/** No transaction may be open. */
export async function readResultSettings(session: pg.Client): Promise<ResultSettings> {
  const own = [...(await readOwnSettings(session, ofPostgres))];
  const libraries = ["auto_explain", ...(await column(session, "select name from pg_available_extensions"))];
  const inFiles = [...((await readFileSettings(session))?.keys() ?? [])].filter(
    (name) => name.includes(".") && !libraries.includes(name.split(".")[0] ?? ""),
  );
  const names = new Set([...ofExtensions, ...inFiles, ...(await column(session, namedSql))]);
  // Some settings of libraries may be read only by a superuser, and pg_settings leaves them out.
  const custom: [string, string][] = [];
  for (const name of names) {
    const { rows } = await session
      .query(customSql, [[name], ofExtensions])
      .catch((error: unknown) => (codeOf(error) === "42501" ? { rows: [] } : Promise.reject(error)));
    custom.push(...rows.map(({ value }): [string, string] => [name, value]));
  }
  return {
    values: Object.fromEntries([
      ...own.flatMap(([name, { value, isCertain }]) => (isCertain ? [[name, value]] : [])),
      ...custom,
    ]),
    hidden: own.flatMap(([name, { isCertain }]) => (isCertain ? [] : name)),
  };
}

/** Spellings of one value get the same text. */
export function plainValue(name: string, value: string): string {
  if (name === "search_path") {
    return assignmentSql(name, value);
  }
  if (name === "timezone" && /^(etc\/)?(utc|gmt|uct|zulu)$/i.test(value)) {
    return "utc";
  }
  if (name.startsWith("lc_")) {
    return value
      .toLowerCase()
      .replace("-", "")
      .replace(/^(c\.utf8|posix)$/, "c");
  }
  return ofPostgres.includes(name) ? value.toLowerCase().replaceAll(" ", "") : value;
}

/** Tries the statement itself, and takes it back: a provider may allow SET, and not set_config(). */
export async function maySet(session: pg.Client, statement: string): Promise<boolean> {
  try {
    await session.query(`begin; ${statement}`);
    return true;
  } catch (error) {
    if (/^(42501|22023|42704|42602|55P02|0A000)$/.test(codeOf(error) ?? "")) {
      return false;
    }
    throw error;
  } finally {
    await session.query("rollback");
  }
}

export type SettingsPlan = {
  /** For ALTER DATABASE. */
  readonly carried: readonly { readonly name: string; readonly value: string }[];
  /** This cluster doesn't take these values. `isReplaced`: the database here has been given another. */
  readonly refused: readonly {
    readonly name: string;
    readonly value: string;
    readonly isReplaced: boolean;
  }[];
  /** Custom settings that this cluster doesn't take. */
  readonly unknown: SettingsPlan["carried"];
};

/** `session` is on the database `target` if that exists, or else on any of ours. */
export async function planSettings(
  session: pg.Client,
  target: string,
  old: ResultSettings,
): Promise<SettingsPlan> {
  const ours = (await readResultSettings(session)).values;
  const { rows: set } = await session.query<{ name: string; isOfTarget: boolean }>(
    `select lower(split_part(unnest(setconfig), '=', 1)) as name, datname = $1 as "isOfTarget"
     from pg_db_role_setting join pg_database d on d.oid = setdatabase where setrole = 0 and datname = current_database()`,
    [target],
  );
  const [carried, refused] = [[], []] as [
    SettingsPlan["carried"][number][],
    SettingsPlan["refused"][number][],
  ];
  const unknown: SettingsPlan["carried"][number][] = [];
  for (const [name, value] of Object.entries(old.values)) {
    const here = set.find((each) => each.name === name);
    if (here === undefined && plainValue(name, value) === plainValue(name, ours[name] ?? "")) {
      continue;
    }
    // A configuration for text search may come with the schema.
    if (
      name === "default_text_search_config" ||
      (await maySet(session, `set ${assignmentSql(name, value)}`))
    ) {
      carried.push({ name, value });
    } else if (ofPostgres.includes(name)) {
      refused.push({ name, value, isReplaced: here?.isOfTarget === true });
    } else {
      unknown.push({ name, value });
    }
  }
  return { carried, refused, unknown };
}
