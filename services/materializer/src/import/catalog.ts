/** What belongs to the application in a database's catalog, as SQL for PostgreSQL 14 and later. Sessions have `sessionSettings`. */
import type pg from "pg";
import type { TableName } from "../stream/plan.ts";

/** Of the schema, the publication, the triggers and the unfinished database of an import. The workflow's id follows. */
export const ownPrefix = "quorate_import_";

/** Only sessions on the old server have these settings (left-out.ts). */
const patternOf = (kind: string): string => `nullif(current_setting('quorate_left_out.${kind}', true), '')`;

export const isLeftOut = (kind: "schemas" | "tables" | "extensions", name: string): string =>
  `(${name} ~ ${patternOf(kind)} is true)`;

/** About a row of pg_extension. */
export const isLeftOutExtension = `(${isLeftOut("extensions", "extname")}
  or extnamespace in (select oid from pg_namespace where ${isLeftOut("schemas", "nspname")}))`;

/** About `l` of pg_class. A sequence that a table owns goes with it, as in pg_dump, whatever its name is. */
export const mayBeLeftOut = `l.relkind in ('r', 'p', 'v', 'm', 'f', 'S') and not exists (select from pg_depend
  where l.relkind = 'S' and (classid, objid, refclassid) = (l.tableoid, l.oid, l.tableoid) and deptype in ('a', 'i'))`;

/** With their partitions and sequences. */
export const leftOutRelations = `(with recursive left_out (oid) as (
    select l.oid from pg_class l join pg_namespace n on n.oid = l.relnamespace
    where coalesce(${patternOf("schemas")}, ${patternOf("tables")}) is not null and ${mayBeLeftOut}
      and (${isLeftOut("schemas", "nspname")} or ${isLeftOut("tables", "(nspname || '.' || l.relname)")})
    union select objid from left_out join pg_depend on refclassid = 'pg_class'::regclass and refobjid = left_out.oid
    where classid = refclassid and deptype in ('a', 'i'))
  table left_out)`;

export const isUserSchema = (oid: string): string =>
  `${oid} in (select oid from pg_namespace where nspname !~ '^(pg_|information_schema$|quorate$|${ownPrefix})'
    and not ${isLeftOut("schemas", "nspname")})`;

export const isNotOfExtension = (catalog: string, oid: string): string =>
  `not exists (select from pg_depend e where e.classid = '${catalog}'::regclass and e.objid = ${oid} and e.deptype = 'e')`;

/** Rows of pg_class, with `name` for SQL and for people. */
export const relations = `(select c.*, c.oid::regclass::text as name from pg_class c
  where ${isUserSchema("c.relnamespace")} and ${isNotOfExtension("pg_class", "c.oid")}
    and c.oid not in ${leftOutRelations})`;

/** About `c` of `relations`. Only such tables can be published. */
export const isCopied = "(c.relkind = 'r' and c.relpersistence = 'p')";

/** About `c` of `relations`, and `i` of pg_index. */
export const isIdentityIndex = `(i.indrelid = c.oid and i.indisvalid and i.indimmediate
  and case c.relreplident when 'd' then i.indisprimary when 'i' then i.indisreplident else false end)`;

/** About `c` of `relations`. Once such a table is published, PostgreSQL refuses its UPDATEs and DELETEs. */
export const lacksIdentity = `(c.relreplident <> 'f' and not exists (select from pg_index i where ${isIdentityIndex}))`;

export async function column(session: pg.Client, sql: string, values: unknown[] = []): Promise<string[]> {
  const { rows } = await session.query<[unknown]>({ text: sql, values, rowMode: "array" });
  return rows.map(([value]) => String(value));
}

export async function onlyRow<Row extends object>(
  session: pg.Client,
  sql: string,
  values: unknown[] = [],
): Promise<Row> {
  const [row] = (await session.query<Row>(sql, values)).rows;
  if (row === undefined) {
    throw new Error(`no row for: ${sql}`);
  }
  return row;
}

export const namesWhere = (session: pg.Client, condition: string): Promise<string[]> =>
  column(session, `select c.name from ${relations} c where ${condition} order by c.name collate "C"`);

export async function copiedTables(session: pg.Client): Promise<TableName[]> {
  const { rows } = await session.query<TableName>(
    `select n.nspname as schema, c.relname as name from ${relations} c join pg_namespace n on n.oid = c.relnamespace
     where ${isCopied} order by 1, 2`,
  );
  return rows;
}

/** Only if it is our own. Anybody else's functions would run with our rights. */
export async function hasSchema(session: pg.Client, name: string): Promise<boolean> {
  const sql = "select from pg_namespace where nspname = $1 and pg_get_userbyid(nspowner) = current_user";
  return (await column(session, sql, [name])).length > 0;
}

export const hasDatabase = async (session: pg.Client, name: string): Promise<boolean> =>
  (await column(session, "select from pg_database where datname = $1", [name])).length > 0;

/** For a message. */
export function listed(names: readonly string[], most = 8): string {
  const more = names.length > most ? ` and ${names.length - most} more` : "";
  return `${names.slice(0, most).join(", ")}${more}`;
}
