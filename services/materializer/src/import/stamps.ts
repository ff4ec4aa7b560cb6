/** Quick ways to see whether anything in a catalog has changed. They are made of the transactions that have written its rows. */
import type pg from "pg";
import { column, isCopied, onlyRow, relations } from "./catalog.ts";

/** Temporary tables come and go all the time. These catalogs have rows for them, found by these columns. */
const relationColumns: Readonly<Record<string, string>> = {
  pg_class: "oid",
  pg_attribute: "attrelid",
  pg_attrdef: "adrelid",
  pg_index: "indrelid",
  pg_inherits: "inhrelid",
  pg_sequence: "seqrelid",
  pg_constraint: "conrelid",
  pg_trigger: "tgrelid",
  pg_policy: "polrelid",
  pg_rewrite: "ev_class",
  pg_type: "coalesce((select typrelid from pg_type e where e.oid = pg_type.typelem), typrelid)",
};

/** The others hold no definitions, or change only together with one of these. */
const catalogsSql = `select relname from pg_class
  where relnamespace = 'pg_catalog'::regnamespace and relkind = 'r' and not relisshared and has_table_privilege(oid, 'select')
    and relname not in ('pg_depend', 'pg_statistic', 'pg_statistic_ext_data', 'pg_largeobject', 'pg_subscription_rel')
  order by 1`;

/** It changes whenever a definition does, apart from that of `view`. */
export async function readStamp(session: pg.Client, view: string): Promise<string> {
  const stamps = (await column(session, catalogsSql)).map(
    (catalog) => `(select (count(*), sum(hashtext(xmin::text))) from ${catalog}
      where ${relationColumns[catalog] ?? "0"} not in (select oid from left_out))`,
  );
  const sql = `with left_out as materialized (select oid from pg_class where relpersistence = 't' or oid = $1::regclass)
    select concat_ws(' ', ${stamps}) as stamp`;
  return (await onlyRow<{ stamp: string }>(session, sql, [view])).stamp;
}

/**
 * It changes with each statement that can change rows and publish nothing: one that rewrites, adds or replaces a column,
 * exchanges the names of tables, or takes a table out of `publication` for a while.
 */
export async function readColumnsStamp(session: pg.Client, publication = ""): Promise<string> {
  const sql = `select concat(sum(hashtextextended(concat_ws(' ', c.name, c.oid, a.attnum, a.xmin, r.oid), 0))) as stamp
    from ${relations} c join pg_attribute a on a.attrelid = c.oid and a.attnum > 0
    left join (pg_publication_rel r join pg_publication p on p.oid = r.prpubid and p.pubname = $1) on r.prrelid = c.oid
    where ${isCopied}`;
  return (await onlyRow<{ stamp: string }>(session, sql, [publication])).stamp;
}
