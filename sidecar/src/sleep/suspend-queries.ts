/** What a sidecar asks its Postgres before a suspension. */
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { unloggedLosses } from "@quorate/proto/coordination/unlogged.ts";

/**
 * Not the sidecar's own sessions, and not the copier of slots, whose user is $1. Nor a gateway's own query that the leader
 * holds: it would stay until the leader gives up, and the gateway asks again. The checks log in over TCP, as a gateway does.
 * On a shard ($2) the sidecar itself keeps logging in, and gateways keep reading the roles, so neither counts as use.
 */
const useSql = `with clients as (
  select * from pg_stat_activity
  where backend_type in ('client backend', 'walsender') and datname is not null and usename <> $1
    and not (client_addr is null and application_name like 'quorate %')
    and (usename, application_name) is distinct from ('quorate_gateway', 'quorate checks')
    and (usename, wait_event) is distinct from ('quorate_gateway', 'QuorateQuiesce'))
select array(select format('%s has a session in database %s (pid %s, %s)', usename, datname, pid, state)
             from clients limit 5) as sessions,
  (select 1000 * min(case state when 'idle' then extract(epoch from now() - state_change) else 0 end)
   from clients where not ($2::boolean and usename = 'quorate_gateway')) as idle_ms,
  (select concat(pg_postmaster_start_time(), sum(sessions) filter (where not $2::boolean), ' ', sum(active_time))
   from pg_stat_database where datname <> 'postgres') as counters`;

const wholeServerSql = `select format('the subscription %I would stand still', subname) as what from pg_subscription where subenabled
union all select 'the jobs of pg_cron would not run' where current_setting('shared_preload_libraries') ~ 'pg_cron'`;

/** A damaged segment counts for only a minute, because by then it is repaired or has its alarm. */
const unarchivedSql = `select format('%s is not archived yet', min(replace(name, '.ready', ''))) as what
  from (select name from pg_ls_archive_statusdir() where name like '%.ready'
    union all select name from pg_ls_dir('pg_wal/archive_status/damaged', true, false) name
    where (pg_stat_file('pg_wal/archive_status/damaged/' || name, true)).modification
      > now() - interval '1 min') waiting
  having count(*) > 0`;

const inDoubtSql = `select format('the transaction %s in database %I is in doubt', gid, database) as what
  from pg_prepared_xacts where gid like 'quorate:%' limit 5`;

export class SuspendQueries {
  readonly #postgres: LocalServer;
  readonly #replicationUser: string;
  readonly #isShard: () => boolean;
  /** The counters reveal sessions that came and went between two polls. */
  #counted = { counters: "", sinceMs: 0 };

  constructor(postgres: LocalServer, replicationUser: string, isShard = () => false) {
    this.#isShard = isShard;
    this.#postgres = postgres;
    this.#replicationUser = replicationUser;
  }

  async use(): Promise<{ readonly idleMs: number; readonly sessions: string[] }> {
    const [row = {}] = await this.#ask(useSql, "postgres", [this.#replicationUser, String(this.#isShard())]);
    const counters = String(row["counters"]);
    if (counters !== this.#counted.counters) {
      this.#counted = { counters, sinceMs: performance.now() };
    }
    const idleMs = Math.min(performance.now() - this.#counted.sinceMs, Number(row["idle_ms"] ?? Infinity));
    return { idleMs, sessions: row["sessions"] as string[] };
  }

  /** The sessions of `work` change the counters, too. That must not look like use, or monitoring would keep the cluster awake. */
  async unnoticed<T>(work: () => Promise<T>): Promise<T> {
    if (this.#counted.counters === "") {
      return work();
    }
    await this.use().catch(() => undefined);
    const { sinceMs } = this.#counted;
    try {
      return await work();
    } finally {
      await this.use().catch(() => undefined);
      this.#counted = { ...this.#counted, sinceMs };
    }
  }

  /** What a suspension would lose or stop, besides sessions. */
  async losses(signal: AbortSignal): Promise<string[]> {
    return [...(await this.#list(wholeServerSql)), ...(await unloggedLosses(this.#postgres, signal))];
  }

  async closeSegment(): Promise<void> {
    await this.#ask("select pg_switch_wal()");
  }

  inDoubt(): Promise<string[]> {
    return this.#list(inDoubtSql);
  }

  unarchived(): Promise<string[]> {
    return this.#list(unarchivedSql);
  }

  async #list(sql: string): Promise<string[]> {
    return (await this.#ask(sql)).map(({ what }) => String(what));
  }

  #ask(sql: string, database = "postgres", values: readonly string[] = []): ReturnType<typeof localQuery> {
    const options = `${ownSession} -c quorate.control=on`;
    const session = { applicationName: "quorate sidecar", statementTimeoutMs: 3_000, options };
    return localQuery(this.#postgres, sql, { ...session, database, values });
  }
}
