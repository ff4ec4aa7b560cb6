/** What the user leaves on the old server. Sessions there carry the patterns in settings, which catalog.ts reads. */
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import pg from "pg";
import {
  column,
  isLeftOut,
  isLeftOutExtension,
  isNotOfExtension,
  leftOutRelations,
  mayBeLeftOut,
} from "./catalog.ts";

type Kind = keyof NonNullable<ImportSpec["leftOut"]>;

/** Each gives the names that a pattern of its kind is matched against. */
const namesSql: Readonly<Record<Kind, string>> = {
  schemas: "select nspname from pg_namespace",
  tables: `select nspname || '.' || relname from pg_class l join pg_namespace n on n.oid = relnamespace
    where ${mayBeLeftOut}`,
  extensions: "select extname from pg_extension",
};
const kinds = Object.keys(namesSql) as Kind[];

function regexOf(kind: Kind, patterns: readonly string[]): string {
  const alternatives = patterns
    .map((each) => (kind === "tables" && !each.includes(".") ? `public.${each}` : each))
    .map((each) => each.replace(/[\\^$.|?+()[\]{}]/g, "\\$&").replaceAll("*", ".*"));
  return patterns.length === 0 ? "" : `^(${alternatives.join("|")})$`;
}

export const leftOutSessionSql = ({ leftOut }: ImportSpec): string =>
  kinds
    .map(
      (kind) => `set quorate_left_out.${kind} = ${pg.escapeLiteral(regexOf(kind, leftOut?.[kind] ?? []))};`,
    )
    .join("");

/** They are probably typing errors. */
export async function readUnmatched(session: pg.Client, { leftOut }: ImportSpec): Promise<string[]> {
  const unmatched: string[] = [];
  for (const kind of kinds) {
    for (const pattern of leftOut?.[kind] ?? []) {
      const sql = `select from (${namesSql[kind]}) names (name) where name ~ $1 limit 1`;
      if ((await column(session, sql, [regexOf(kind, [pattern])])).length === 0) {
        unmatched.push(`--exclude-${kind.slice(0, -1)} ${pattern}`);
      }
    }
  }
  return unmatched;
}

/** What the patterns have matched. */
export const leftOutSql = `select format('schema %I', nspname) from pg_namespace where ${isLeftOut("schemas", "nspname")}
  union all select format('extension %I', extname) from pg_extension where ${isLeftOutExtension}
  union all select l.oid::regclass::text from ${leftOutRelations} o join pg_class l using (oid)
    join pg_namespace n on n.oid = relnamespace where ${mayBeLeftOut} and not ${isLeftOut("schemas", "nspname")}`;

/** A pattern for old tables easily matches these, too. */
export const lonePartitionsSql = `select format('%s of %s', inhrelid::regclass, inhparent::regclass)
  from pg_inherits join pg_class p on p.oid = inhparent
  where relkind in ('r', 'p') and inhrelid in ${leftOutRelations} and inhparent not in ${leftOutRelations}`;

/** The rows of pg_depend in which something that is imported needs something that isn't. */
const needs = `(with recursive gone (catalog, id) as (
    select 'pg_class'::regclass::oid, o.oid from ${leftOutRelations} o where ${isNotOfExtension("pg_class", "o.oid")}
    union select tableoid, oid from pg_namespace where ${isLeftOut("schemas", "nspname")}
    union select tableoid, oid from pg_extension where ${isLeftOutExtension}
    union select classid, objid from gone join pg_depend on (refclassid, refobjid) = (catalog, id)
      where deptype not in ('n', 'x') or refclassid = 'pg_namespace'::regclass)
  select d.*, k.contype, k.conname, k.conrelid, k.conparentid
  from gone join pg_depend d on (refclassid, refobjid) = (catalog, id)
  left join pg_constraint k on (k.tableoid, k.oid) = (classid, objid)
  where (classid, objid) not in (table gone) and classid <> 'pg_event_trigger'::regclass) needs`;

export const dependantsSql = `select distinct pg_describe_object(classid, objid, objsubid) || ' needs ' ||
  pg_describe_object(refclassid, refobjid, 0) from ${needs} where contype is distinct from 'f'`;

/** They are left out, too. */
export const danglingKeysSql = `select distinct format('%I of %s', conname, conrelid::regclass)
  from ${needs} where contype = 'f' and conparentid = 0`;

/** How pg_restore's list begins the lines of these keys, and of their comments. */
export const readDanglingTitles = (session: pg.Client): Promise<string[]> =>
  column(
    session,
    `select distinct format(title, nspname, relname, conname) from ${needs}
       join pg_class c on c.oid = conrelid join pg_namespace n on n.oid = relnamespace,
       unnest(array['FK CONSTRAINT %s %s %s ', 'COMMENT %s CONSTRAINT %3$I ON %2$I ']) title where contype = 'f'`,
  );

/** SQL for a pattern of pg_dump that matches only this name. */
export const exact = (name: string): string => `'"' || replace(${name}, '"', '""') || '"'`;

/** For pg_dump. */
export const readExclusions = (session: pg.Client): Promise<string[]> =>
  column(
    session,
    `select '--exclude-schema=' || ${exact("nspname")} from pg_namespace where ${isLeftOut("schemas", "nspname")}
     union all select '--exclude-extension=' || ${exact("extname")} from pg_extension where ${isLeftOutExtension}
     union all select '--exclude-table=' || ${exact("nspname")} || '.' || ${exact("relname")}
     from ${leftOutRelations} o join pg_class c using (oid) join pg_namespace n on n.oid = relnamespace
     where relkind in ('r', 'p', 'v', 'm', 'f', 'S') and not ${isLeftOut("schemas", "nspname")}`,
  );
