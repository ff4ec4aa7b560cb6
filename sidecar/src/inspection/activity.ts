/**
 * Reads who is connected to this node's PostgreSQL, who waits for which lock, and what holds vacuum back. It takes no
 * lock on a user's table, so it answers during a pile-up.
 */
import type { BackendReport, LockReport, ServerReport } from "@quorate/proto/inspection.ts";
import { withoutConstants } from "@quorate/wire/fingerprint.ts";
import type { Sql } from "../checks/probe.ts";

/** Runs `work` with a session in that database. */
export type InDatabase = <T>(database: string, work: (sql: Sql) => Promise<T>) => Promise<T>;

export const msSince = (time: string): string =>
  `greatest(0, round(1000 * extract(epoch from clock_timestamp() - ${time})))::float8`;
const msSinceOrNull = (time: string): string => `case when ${time} is not null then ${msSince(time)} end`;

export const startedSql = "extract(epoch from backend_start)::text";
export const sinceSql = "extract(epoch from coalesce(xact_start, state_change, backend_start))::text";
export const stateSinceSql = "extract(epoch from coalesce(state_change, backend_start))::text";

const backendsSql = `select pid, ${startedSql} as started, ${sinceSql} as since, ${stateSinceSql} as "stateSince",
    backend_type as type,
    coalesce(usename = any($1) or usename = 'postgres' and application_name ~ '^quorate( |$)', false) as "isOwn",
    usename::text as "user", datname::text as database, application_name as application, host(client_addr) as address,
    state, wait_event_type || ':' || wait_event as "waitEvent", query,
    ${msSince("state_change")} as "stateMs", ${msSinceOrNull("xact_start")} as "transactionMs",
    ${msSince("backend_start")} as "connectedMs",
    case when backend_type <> 'autovacuum worker' and pid not in (select pid from pg_stat_progress_vacuum)
      then greatest(age(backend_xid), age(backend_xmin)) end as "xidAge",
    backend_type = 'autovacuum worker' and query like '%(to prevent wraparound)' as "preventsWraparound"
  from pg_stat_activity
  where pid <> pg_backend_pid() and leader_pid is null
    and (datname is not null or backend_type in ('startup', 'walsender'))`;

/** One look at pg_locks replaces a call of pg_blocking_pids() for each waiter, which would lock the lock table each time. */
const locksSql = `with l as materialized (
    select *, concat_ws(':', locktype, database, relation, page, tuple, virtualxid, transactionid, classid, objid, objsubid) as tag
    from pg_locks where mode <> 'SIReadLock'),
  prepared as (select virtualtransaction, gid from l join pg_prepared_xacts on transactionid = transaction where pid is null)
  select tag, locktype as type, mode, granted, ${msSince("waitstart")} as "waitMs", coalesce(a.leader_pid, l.pid) as pid,
    p.gid, d.datname::text as database, relation::text
  from l left join pg_stat_activity a using (pid) left join pg_database d on d.oid = l.database
    left join prepared p on l.pid is null and p.virtualtransaction = l.virtualtransaction
  where tag in (select tag from l where not granted)
    or locktype = 'tuple' and l.pid in (select pid from l where not granted)
    or locktype = 'relation' and mode = 'AccessExclusiveLock' and not pg_is_in_recovery()
  order by tag in (select tag from l where not granted) desc, locktype = 'tuple' desc limit 20000`;

const listOf = (sql: string): string => `(select coalesce(json_agg(t), '[]') from (${sql}) t)`;

/** A follower has copies of the leader's prepared transactions and slots, which only the leader reports. */
const restSql = `select pg_is_in_recovery() as "inRecovery", current_setting('hot_standby_feedback')::bool as "sendsFeedback",
  current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int as "maxConnections",
  ${listOf(`select gid, owner as "user", database, ${msSince("prepared")} as "ageMs", age(transaction) as "xidAge"
    from pg_prepared_xacts where not pg_is_in_recovery()`)} as prepared,
  ${listOf(`select slot_name as name, greatest(age(xmin), age(catalog_xmin)) as "xidAge", xmin is null as "catalogsOnly"
    from pg_replication_slots where coalesce(xmin, catalog_xmin) is not null and invalidation_reason is null
      and not (synced and pg_is_in_recovery())`)} as slots,
  ${listOf(`select v.datname as database, relid::text as relation, phase, ${msSince("xact_start")} as "runningMs",
      heap_blks_scanned::float8 / greatest(heap_blks_total, 1) as scanned
    from pg_stat_progress_vacuum v join pg_stat_activity using (pid)`)} as vacuums,
  ${listOf(`select datname as name, age(datfrozenxid) as "xidAge", mxid_age(datminmxid) as "multixactAge"
    from pg_database where datconnlimit <> -2`)} as databases`;

const maxNamedDatabases = 5;

type Located = { readonly database: string | null; readonly relation: string | null };

/** Only a session in its database can name a relation. If there is none to be had, the number stays. */
async function namer(inDatabase: InDatabase, wanted: readonly Located[]) {
  const names = new Map<string, string>();
  const byDatabase = Map.groupBy(
    wanted.filter(({ relation }) => relation !== null),
    ({ database }) => database,
  );
  for (const [database, located] of [...byDatabase].slice(0, maxNamedDatabases)) {
    const oids = [...new Set(located.map(({ relation }) => relation))];
    const rows = await inDatabase(database ?? "postgres", (sql) =>
      sql<{ oid: string; name: string }>(
        "select o::text as oid, o::regclass::text as name from unnest($1::oid[]) o",
        [oids],
      ),
    ).catch(() => []);
    for (const { oid, name } of rows) {
      names.set(`${oid} ${database}`, name);
    }
  }
  return <Each extends Located>(each: Each): Each => ({
    ...each,
    relation: names.get(`${each.relation} ${each.database}`) ?? each.relation,
  });
}

function normalised(query: string): string {
  const bytes = Buffer.from(query);
  return withoutConstants(bytes, 0, bytes.length);
}

/** `ownRoles`: those with which Quorate's programs log in. */
export async function readActivity(
  inDatabase: InDatabase,
  ownRoles: readonly string[],
): Promise<ServerReport> {
  const { locks, backends, rest } = await inDatabase("postgres", async (sql) => ({
    locks: await sql<LockReport>(locksSql),
    backends: await sql<BackendReport>(backendsSql, [ownRoles]),
    rest: (await sql(restSql))[0] as Omit<ServerReport, "locks" | "backends">,
  }));
  const awaited = new Set(locks.flatMap(({ granted, tag }) => (granted ? [] : tag)));
  const shown = locks.filter(({ tag, type }) => awaited.has(tag) || type === "tuple");
  const named = await namer(inDatabase, [...shown, ...rest.vacuums]);
  return {
    ...rest,
    backends: backends.map((each) => ({ ...each, query: normalised(each.query) })),
    locks: locks.map(named),
    vacuums: rest.vacuums.map(named),
  };
}
