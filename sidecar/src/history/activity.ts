/**
 * Reads what the node's Postgres is doing. The session stays open, because a login costs more than the query, and
 * because none may be possible when all connections are taken. The queries read only shared memory and shared
 * catalogs, so no lock on a user's table can hold them up. extension/src/clients/observers.c knows the session by its
 * name, and ends it when somebody copies the database postgres.
 */
import pg from "pg";
import { isLockTableFull, isRefusal, openSession, reasonOf, type Session } from "../checks/sessions.ts";
import { type LockHolder, lockHolderSql } from "./lock-table.ts";

export const counterNames = [
  "commits",
  "rollbacks",
  "rowsRead",
  "rowsWritten",
  "readBytes",
  "tempBytes",
  "tempFiles",
  "deadlocks",
] as const;
export type Counters = Record<(typeof counterNames)[number], number>;

export type SessionFacts = {
  readonly pid: number;
  readonly user: string;
  readonly database: string;
  readonly application: string;
  readonly state: string;
  /** When its transaction began. */
  readonly beganMs: number | null;
};

/** A session that waits for a lock, or that such a session waits for. */
export type LockSession = SessionFacts & {
  /** It still has its constants, so it must not be stored or shown like this. */
  readonly query: string;
  /** It belongs to a client, and not to PostgreSQL or Quorate. */
  readonly isClient: boolean;
  readonly wait: { readonly type: string; readonly mode: string; readonly seconds: number } | null;
  /** This is known only for those that have waited longest, because it is costly to find out. */
  readonly blockedBy: readonly number[] | null;
};

export type Activity = {
  readonly startedMs: number;
  readonly loadedMs: number;
  readonly connections: number;
  /** The connections that roles without privileges may use. */
  readonly maxConnections: number;
  readonly clients: number;
  readonly active: number;
  readonly idleInTransaction: number;
  readonly lockWaits: number;
  readonly xminAge: number;
  readonly tempFileBytes: number | undefined;
  readonly oldest: (SessionFacts & { readonly seconds: number }) | null;
  /** The session that has been idle in its transaction for longest. */
  readonly idlest: (SessionFacts & { readonly seconds: number }) | null;
  /** The counters of each database, by its oid. Its `stats_reset` is of no use, because a table's reset sets it too. */
  readonly databases: Readonly<Record<string, Counters>>;
  /** It is empty unless a statement that waits is at least a second old. */
  readonly locks: readonly LockSession[];
  /** The parts that could not be read, each with the reason. */
  readonly unread: Unread;
};

export type Unread = Partial<Record<"sessions" | "locks" | "tempFiles" | "settings", string>>;

/** Returns why a query has failed. It throws if the cause is the whole server's, such as a lost connection. */
export function whyUnread(error: unknown): string {
  const isTimeout = error instanceof pg.DatabaseError && error.code === "57014";
  if (isTimeout || isRefusal(error)) {
    return reasonOf(error);
  }
  throw error;
}

export type FileSetting = { readonly name: string; readonly value: string; readonly isText: boolean };

const epochMs = (time: string): string => `floor(1000 * extract(epoch from ${time}))::float8`;
const secondsSince = (time: string): string => `greatest(0, extract(epoch from now() - ${time}))::float8`;
const factsColumns = `pid, coalesce(usename, '') as "user", coalesce(datname, '') as database,
  coalesce(application_name, '') as application, coalesce(state, backend_type) as state, ${epochMs("xact_start")} as "beganMs"`;
const isClientSql = `backend_type = 'client backend' and usename !~ '^quorate_'
  and not (usename = 'postgres' and client_addr is null and application_name like 'quorate %')`;

/** The cluster's own queries run in the database postgres, so its counters are left out unless it is the application's. */
const activitySql = `prepare activity(name) as
  with sessions as materialized (select *, ${isClientSql} as is_client from pg_stat_activity where pid <> pg_backend_pid())
  select ${epochMs("pg_postmaster_start_time()")} as "startedMs", ${epochMs("pg_conf_load_time()")} as "loadedMs",
    1 + count(*) filter (where backend_type = 'client backend')::int as connections,
    current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
      - current_setting('reserved_connections')::int as "maxConnections",
    count(*) filter (where is_client)::int as clients,
    count(*) filter (where is_client and state = 'active')::int as active,
    count(*) filter (where is_client and state like 'idle in transaction%')::int as "idleInTransaction",
    count(*) filter (where wait_event_type = 'Lock')::int as "lockWaits",
    count(*) filter (where wait_event_type = 'Lock' and query_start < now() - interval '1 s') > 0 as "hasLongWait",
    greatest(0, max(greatest(age(backend_xid), age(backend_xmin)))
        filter (where backend_type <> 'autovacuum worker' and pid not in (select pid from pg_stat_get_progress_info('VACUUM'))),
      (select max(age(xmin)) from pg_replication_slots), (select max(age(transaction)) from pg_prepared_xacts)) as "xminAge",
    (select to_json(s) from (select ${factsColumns}, ${secondsSince("xact_start")} as seconds from sessions
      where is_client and xact_start is not null and pid not in (select pid from pg_stat_get_progress_info('VACUUM'))
      order by xact_start limit 1) s) as oldest,
    (select to_json(s) from (select ${factsColumns}, ${secondsSince("state_change")} as seconds from sessions
      where is_client and state = 'idle in transaction' order by state_change limit 1) s) as idlest,
    (select coalesce(json_object_agg(datid, json_build_object(
        'commits', xact_commit, 'rollbacks', xact_rollback, 'rowsRead', tup_returned,
        'rowsWritten', tup_inserted + tup_updated + tup_deleted, 'readBytes', blks_read * current_setting('block_size')::int,
        'tempBytes', temp_bytes, 'tempFiles', temp_files, 'deadlocks', deadlocks)), '{}')
      from pg_stat_database where datname <> 'postgres' or datname = $1) as databases
  from sessions`;

/** pg_ls_tmpdir() would skip the directories in which parallel workers share their files. */
const tempFilesSql = `with recursive entries(path, size, isdir) as (
    select case when spcname = 'pg_default' then 'base' else
        format('pg_tblspc/%s/PG_%s_%s', oid, current_setting('server_version_num')::int / 10000, catalog_version_no)
      end || '/pgsql_tmp', 0::bigint, true
    from pg_tablespace, pg_control_system() where spcname <> 'pg_global'
    union all
    select path || '/' || name, found.size, found.isdir
    from (select path from entries where isdir) directories, pg_ls_dir(path, true, false) name,
      pg_stat_file(path || '/' || name, true) found)
  select coalesce(sum(size) filter (where not isdir), 0)::float8 as bytes from entries`;

/**
 * A statement's text has the encoding of its own database, so it is cut as bytes: text functions would fail on it.
 *
 * pg_blocking_pids() locks the whole lock table for a moment, so it is called for a limited number of sessions. It gives
 * 0 for any prepared transaction. The oldest one stands for them, so that a series of short ones isn't taken for one.
 */
const locksSql = `with waits as materialized (
    select pid, json_build_object('type', locktype, 'mode', mode, 'seconds', ${secondsSince("waitstart")}) as wait,
      case when row_number() over (order by waitstart) <= 100 then pg_blocking_pids(pid) end as blocked_by
    from pg_locks where not granted)
  select ${factsColumns}, substr(textsend(coalesce(query, '')), 1, 1000) as query,
    coalesce(${isClientSql}, false) as "isClient", wait,
    blocked_by as "blockedBy"
  from pg_stat_activity left join waits using (pid)
  where wait is not null or pid in (select unnest(blocked_by) from waits)
  union all
  select 0, '', '', '', 'prepared', ${epochMs("min(prepared)")}, '', false, null, null from pg_prepared_xacts having count(*) > 0`;

/** The files are read, because this session overrides some settings. The last entry of a name is the one that counts. */
const settingsSql = `select distinct on (1) lower(f.name) as name, f.setting as value,
    coalesce(s.vartype, 'string') = 'string' as "isText"
  from pg_file_settings f left join pg_settings s on lower(s.name) = lower(f.name)
  where f.name !~ '^(primary_|restore_command|recovery_target|quorate[.]gateway_key)' order by 1, seqno desc`;

export class ActivityReader {
  readonly #config: () => pg.ClientConfig;
  readonly #statement: string;
  #session: Session | undefined;

  constructor(config: () => pg.ClientConfig, appDatabase: string) {
    this.#config = config;
    this.#statement = `execute activity(${pg.escapeLiteral(appDatabase)})`;
  }

  async read(): Promise<Activity> {
    const [row] = await this.#ask<Activity & { hasLongWait: boolean }>(this.#statement);
    if (row === undefined) {
      throw new Error("Postgres says nothing about its sessions");
    }
    const unread: Unread = {};
    const part = <Row>(name: keyof Unread, text: string): Promise<Row[]> =>
      this.#ask<Row>(text).catch((error: unknown) => {
        unread[name] = whyUnread(error);
        return [];
      });
    const locks = row.hasLongWait
      ? await part<Omit<LockSession, "query"> & { query: Buffer }>("locks", locksSql)
      : [];
    const [temp] = await part<{ bytes: number }>("tempFiles", tempFilesSql);
    return {
      ...row,
      locks: locks.map((each) => ({ ...each, query: each.query.toString() })),
      tempFileBytes: temp?.bytes,
      unread,
    };
  }

  /** Returns undefined if no session is open, because none can be opened while the lock table is full. */
  async lockHolder(): Promise<LockHolder | undefined> {
    return this.#session && (await this.#ask<LockHolder>("execute lock_holder"))[0];
  }

  settings(): Promise<FileSetting[]> {
    return this.#ask(settingsSql);
  }

  async #ask<Row>(text: string): Promise<Row[]> {
    let isPrepared = this.#session !== undefined;
    this.#session ??= this.#open();
    const { sql } = this.#session;
    try {
      if (!isPrepared) {
        await sql(`set plan_cache_mode = force_generic_plan; ${activitySql}; ${lockHolderSql}`);
        isPrepared = true;
      }
      return await sql<Row>(text);
    } catch (error) {
      // While the lock table is full, this session is the only way to find out who has filled it.
      if (!(isPrepared && isLockTableFull(error))) {
        this.close();
      }
      throw error;
    }
  }

  /** If the server ends the session between two readings, no reading is lost. */
  #open(): Session {
    const session = openSession({ ...this.#config(), application_name: "quorate history" });
    void session.closed.then(() => this.#session === session && this.close());
    return session;
  }

  /** The next query opens another session. */
  close(): void {
    this.#session?.end();
    this.#session = undefined;
  }
}
