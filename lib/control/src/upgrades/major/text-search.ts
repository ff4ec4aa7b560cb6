/**
 * PostgreSQL 17 lowers the letters of a tsvector by the database's lc_ctype, and 18 by its locale provider. With the
 * lc_ctype C, 17 has stored "École" where 18 searches for "école". Other databases get the same words from both.
 */
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { Finding } from "@quorate/config/import-spec.ts";

/** It may have to read whole tables. */
const scanTimeoutMs = 24 * 3_600_000;

/** The letters of ASCII are left out, because the weights A to D are among them. */
const staleColumnsSql = `
  with recursive vectors as (
    select 'tsvector'::regtype::oid as oid
    union select t.oid from pg_type t join vectors v on v.oid in (typbasetype, typelem))
  select format('%s.%I', attrelid::regclass, attname) as name
  from pg_attribute join pg_class c on c.oid = attrelid
  where exists (select from pg_database
      where datname = current_database() and datlocprovider <> 'c' and datctype in ('C', 'POSIX'))
    and case when atttypid in (select oid from vectors) and relkind in ('r', 'm') and relispopulated and relpersistence <> 't'
      then query_to_xml(format(
        'select 1 from only %s t, regexp_replace(t.%I::text, %L, %L, %L) r (rest) where r.rest <> lower(r.rest) limit 1',
        attrelid::regclass, attname, '[[:ascii:]]+', '', 'g'), false, true, '')::text <> '' end
  order by 1`;

/** `server`: the leader. */
export async function findStaleVectors(server: LocalServer, database: string): Promise<Finding[]> {
  const session = { applicationName: "quorate", options: ownSession, statementTimeoutMs: scanTimeoutMs };
  const rows = await localQuery(server, staleColumnsSql, { ...session, database });
  if (rows.length === 0) {
    return [];
  }
  const columns = rows.map(({ name }) => name).join(", ");
  const text = `${database}: These columns have words with capitals outside ASCII, which PostgreSQL 18 wouldn't find: ${columns}.`;
  const mend = [
    `Run "quorate database fix-ctype ${database}", and compute their values again.`,
    "If the database's locale isn't Quorate's default, empty or drop them, and fill them after the upgrade.",
  ];
  return [{ level: "blocks", topic: "text search", text, mend }];
}
