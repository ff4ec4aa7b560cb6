/**
 * PostgreSQL stops writing when a database is 2^31 transactions or multixacts old. Vacuum prevents that, unless
 * something holds it back. Each node looks for itself, because only a follower knows which of its sessions does so.
 */
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import pg from "pg";
import type { Facts, Failure } from "./probe.ts";

/** PostgreSQL refuses new ids three million before the wraparound. */
const stopAge = 2 ** 31 - 1 - 3_000_000;
/** There are 2^32 members, with 1,636 in a page and 32 pages in a file. */
const maxMemberFiles = 82_040;

/** What the last round has seen, for the metrics. */
export const lastAges = (): { xid: number; multixact: number } => ({ xid: 0, multixact: 0 });

export type Oldest = {
  readonly kind: "xid" | "multixact";
  readonly database: string;
  readonly age: number;
  /** The age at which autovacuum begins to freeze. */
  readonly freezeAge: number;
  readonly isOpen: boolean;
};

/** Describes what keeps old row versions alive. `name` is a process id, a slot, or a prepared transaction. */
export type Holder = {
  readonly kind: "session" | "prepared" | "slot" | "follower";
  readonly name: string;
  readonly database: string | null;
  readonly who: string | null;
  readonly age: number;
};

/** PostgreSQL ignores a database whose DROP was interrupted. */
const oldestSql = `select distinct on (kind) kind, datname as database, age, current_setting(setting)::int as "freezeAge",
    datallowconn as "isOpen"
  from pg_database, lateral (values ('xid', age(datfrozenxid), 'autovacuum_freeze_max_age'),
    ('multixact', mxid_age(datminmxid), 'autovacuum_multixact_freeze_max_age')) v(kind, age, setting)
  where datconnlimit <> -2 order by kind, age desc, datallowconn desc`;

/** A follower has copies of the leader's slots and prepared transactions, which can be ended only there. */
const holdersSql = `select * from (
    select case when backend_type = 'walsender' and datname is null then 'follower' else 'session' end as kind,
      pid::text as name, datname::text as database,
      case when datname is null then application_name else usename::text end as who,
      greatest(age(backend_xid), age(backend_xmin)) as age
    from pg_stat_activity where pid <> pg_backend_pid() and backend_type not in ('autovacuum worker', 'parallel worker')
      and pid not in (select pid from pg_stat_progress_vacuum)
    union all select 'prepared', gid, database::text, owner::text, age(transaction) from pg_prepared_xacts
      where not pg_is_in_recovery()
    union all select 'slot', slot_name::text, database::text, null, greatest(age(xmin), age(catalog_xmin))
      from pg_replication_slots where invalidation_reason is null and not (synced and pg_is_in_recovery())
  ) holders where age is not null order by age desc, kind = 'follower' limit 1`;

const count = (value: number): string => value.toLocaleString("en-US");

/** The warning comes well above the age at which autovacuum begins, so that a healthy database never gets it. */
const warningAge = ({ freezeAge }: Oldest): number => Math.min(Math.max(5e8, 1.5 * freezeAge), 1.9e9);

function aboutHolder({ kind, name, database, who }: Holder, node: string): { what: string; todo: string } {
  const [text, where] = [
    pg.escapeLiteral(name),
    `in database ${pg.escapeIdentifier(database ?? "postgres")}`,
  ];
  const onNode = `"quorate psql --superuser --node ${node}"`;
  switch (kind) {
    case "session":
      return {
        what: `session ${name} of ${who} ${where} on ${node}`,
        todo: `End it in ${onNode}: SELECT pg_terminate_backend(${name});`,
      };
    case "prepared":
      return {
        what: `the prepared transaction ${text}`,
        todo: `End it ${where}: COMMIT PREPARED ${text}; or ROLLBACK PREPARED ${text};`,
      };
    case "slot":
      return {
        what: `the replication slot ${text} on ${node}`,
        todo: `Let its consumer catch up, or stop that and run in ${onNode}: SELECT pg_drop_replication_slot(${text});`,
      };
    case "follower":
      return {
        what: `a query or slot on the replica ${who}`,
        todo: `End it there. If ${who} is a node of this cluster, its own check names it.`,
      };
    default:
      return kind satisfies never;
  }
}

/** `memberShare` says how much of the space for the members of multixacts is used. */
export function judgeAges(
  all: readonly Oldest[],
  memberShare: number,
  holder: Holder | undefined,
  { node, inRecovery }: Pick<Facts["status"], "node" | "inRecovery">,
): Failure | null {
  const [old] = all.filter((each) => each.age >= warningAge(each)).sort((a, b) => b.age - a.age);
  const oldest = old ?? (memberShare >= 0.75 ? all.find(({ kind }) => kind === "multixact") : undefined);
  if (oldest === undefined) {
    return null;
  }
  const { kind, age, isOpen } = oldest;
  // Nothing shows which multixact a transaction holds back, but it is the oldest transaction that does.
  const holds =
    holder !== undefined &&
    (kind === "xid" ? holder.age >= age / 2 : holder.kind !== "slot" && holder.age >= 1_000_000);
  if (inRecovery && !holds) {
    return null;
  }
  const database = pg.escapeIdentifier(oldest.database);
  const ids = kind === "xid" ? "transaction ids" : "multixact ids";
  const left = age >= stopAge ? "WRITES FAIL" : `writes will fail after ${count(stopAge - age)} more`;
  const state =
    old === undefined
      ? `multixacts use ${Math.floor(100 * memberShare)} % of the room for their members, and at 100 % row locks fail`
      : `database ${database} is ${count(age)} ${ids} old, so ${left}`;
  const vacuum = isOpen
    ? `run VACUUM (INDEX_CLEANUP OFF${kind === "xid" ? "" : ", FREEZE"}); as a superuser in database ${database}.`
    : `wait for autovacuum, because nobody can connect to ${database}.`;
  if (!holds) {
    return {
      reason: `${state}. Nothing holds vacuum back, but it hasn't finished`,
      mend: `If pg_stat_progress_vacuum shows no vacuum at work, ${vacuum} If vacuum fails, "quorate logs ${node}" says why.`,
    };
  }
  const { what, todo } = aboutHolder(holder, node);
  return { reason: `${state}. Vacuum is held back by ${what}`, mend: `${todo} Then ${vacuum}` };
}

export async function wraparound({ sql, kept, paths, status }: Facts): Promise<Failure | null> {
  const all = await sql<Oldest>(oldestSql);
  Object.assign(kept(lastAges), Object.fromEntries(all.map(({ kind, age }) => [kind, age])));
  // A multixact has at most one member for each session, so few of them can't fill the room.
  const hasMany = all.some(({ kind, age }) => kind === "multixact" && age >= 1_000_000);
  const share = hasMany
    ? (await readdir(join(paths.data, "pg_multixact/members"))).length / maxMemberFiles
    : 0;
  if (judgeAges(all, share, undefined, { ...status, inRecovery: false }) === null) {
    return null;
  }
  const [holder] = await sql<Holder>(holdersSql);
  return judgeAges(all, share, holder, status);
}
