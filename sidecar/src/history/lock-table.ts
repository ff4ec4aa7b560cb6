/**
 * Finds out who has filled PostgreSQL's shared lock table. While it is full, nobody can log in, and no query can read a
 * shared catalog, because both need a lock. So the sampler's open session runs a statement that calls only functions.
 */
import { readFile } from "node:fs/promises";
import { holdersInTitles } from "../checks/connection-probe.ts";
import { describeSession, type Warning } from "./warnings.ts";

export type LockHolder = {
  /** It is 0 for the prepared transactions. */
  readonly pid: number;
  readonly locks: number;
  readonly advisory: number;
  readonly application: string;
  readonly isClient: boolean;
  /** The value of max_locks_per_transaction. */
  readonly setting: string;
};

export type NamedHolder = LockHolder & { readonly user: string; readonly database: string };

/** Predicate locks have a table of their own, and so do those on the fast path. */
export const lockHolderSql = `prepare lock_holder as
  select l.*, coalesce(a.application_name, '') as application,
    coalesce(a.backend_type = 'client backend', false) as "isClient",
    current_setting('max_locks_per_transaction') as setting
  from (select coalesce(pid, 0) as pid, count(*)::int as locks, count(*) filter (where locktype = 'advisory')::int as advisory
    from pg_lock_status() where not fastpath and mode <> 'SIReadLock' group by 1 order by 2 desc limit 1) l
  left join pg_stat_get_activity(null) a using (pid)`;

/** The names of roles and databases are in shared catalogs, but the title of the process has them too. */
export async function withNames(holder: LockHolder): Promise<NamedHolder> {
  const title = await readFile(`/proc/${holder.pid}/cmdline`, "utf8").catch(() => "");
  const [{ role = "", database = "" } = {}] = holdersInTitles([title]);
  return { ...holder, user: role, database };
}

function remedyOf(node: string, holder: NamedHolder | undefined): string {
  if (holder === undefined) {
    return `"quorate sessions" lists the clients of gateways, and "quorate session end" ends one without a login. "quorate node restart ${node}" frees all locks of sessions.`;
  }
  if (holder.pid === 0) {
    return "Commit them or roll them back in a session that is still open.";
  }
  return holder.isClient
    ? `End that session with "kill ${holder.pid}" on the machine of ${node}, which needs no login. Never use "kill -9". A failover would help only until its application takes the locks again.`
    : "It is a process of PostgreSQL itself, so don't end it.";
}

/** `holder` is undefined if the sampler had no open session. Pure. */
export function lockTableWarning(node: string, leads: boolean, holder: NamedHolder | undefined): Warning {
  const refuses = leads ? "the leader refuses sessions and writes" : "it refuses sessions";
  const setting = `max_locks_per_transaction${holder === undefined ? "" : ` = ${holder.setting}`}`;
  const kind = holder !== undefined && 2 * holder.advisory > holder.locks ? ", mainly advisory locks" : "";
  const who =
    holder === undefined
      ? "It can't be asked who holds the locks"
      : `The most are held by ${holder.pid === 0 ? "prepared transactions" : describeSession(holder)}: ${holder.locks}${kind}`;
  return {
    kind: "lock_table_full",
    reason: `${refuses} with SQLSTATE 53200, because PostgreSQL's lock table is full (${setting}). ${who}`,
    advice: `${remedyOf(node, holder)} If so many locks are needed, raise max_locks_per_transaction afterwards with "quorate cluster set".`,
  };
}
