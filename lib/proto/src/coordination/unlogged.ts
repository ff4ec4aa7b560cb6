/** Asks a leader's Postgres what its restart or a leader change would empty. */
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";

const databasesSql = "select datname from pg_database where datallowconn and datconnlimit <> -2 order by 1";

/**
 * This goes by the size, because reading the rows could run their owner's code. Asking for the size would wait for an
 * exclusive lock, so a table that has one counts as being in use.
 */
const unloggedSql = `select format('the unlogged %s %s in database %I would be %s', case relkind when 'S' then 'sequence' else 'table' end,
    oid::regclass, current_database(), case relkind when 'S' then 'reset' else 'emptied' end) as what
  from pg_class c where case when relpersistence <> 'u' or relkind not in ('r', 'S') then false
    when relnamespace::regnamespace::text in ('quorate', 'quorate_cluster') then false
    when oid in (select relation from pg_locks l join pg_database d on d.oid = l.database
      where mode = 'AccessExclusiveLock' and datname = current_database()) then true
    when relkind = 'S' then pg_sequence_last_value(oid) is not null
    else pg_relation_size(oid) > 0 end order by 1 limit 5`;

const session = {
  applicationName: "quorate sidecar",
  statementTimeoutMs: 3_000,
  options: `${ownSession} -c quorate.control=on`,
};

/**
 * Returns a sentence for each unlogged table or sequence that is in use, at most five for a database. They are added to
 * `found` at once, so that a caller keeps them if a later database fails or takes too long.
 */
export async function unloggedLosses(
  server: LocalServer,
  signal?: AbortSignal,
  found: string[] = [],
): Promise<string[]> {
  for (const { datname } of await localQuery(server, databasesSql, session)) {
    signal?.throwIfAborted();
    const rows = await localQuery(server, unloggedSql, { ...session, database: String(datname) });
    found.push(...rows.map(({ what }) => String(what)));
  }
  return found;
}
