/** Taking locks in a database that is in use. Whoever waits for a lock makes all later statements wait behind it. */
import { codeOf, sleep } from "@quorate/common";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { SwitchOptions, Turn } from "../mover.ts";
import { listed } from "./catalog.ts";

/** A transaction with a lock. A prepared one has no pid. */
export type Holder = {
  readonly transaction: string;
  readonly pid: number | null;
  readonly who: string;
  readonly ageMs: number;
};

/** Far below deadlock_timeout, so that we give up before an application's transaction is chosen as the victim. */
const lockWaitMs = 100;
export const patienceMs = 10_000;

export const isLockTimeout = (error: unknown): boolean => ["55P03", "40P01"].includes(codeOf(error) ?? "");

/**
 * Makes a function that lists the holders of the locks `l` that meet a condition, and takes its parameters. The server may
 * hide when other roles' transactions began. Their age then counts from when the function has first seen them.
 */
export function watchLocks(
  session: pg.Client,
  condition: string,
): (...values: unknown[]) => Promise<Holder[]> {
  let firstSeenMs = new Map<string, number>();
  return async (...values) => {
    const { rows } = await session.query<Omit<Holder, "ageMs"> & { ageMs: number | null }>(
      `select distinct l.virtualtransaction as transaction, l.pid,
         (extract(epoch from now() - a.xact_start) * 1000)::float8 as "ageMs",
         coalesce('pid ' || l.pid || ' (' || concat_ws(', ', a.usename, nullif(a.application_name, ''), a.state) || ')',
           'a prepared transaction') as who
       from pg_locks l left join pg_stat_activity a using (pid)
       where l.granted and ${condition}`,
      values,
    );
    const nowMs = performance.now();
    const seenMs = (transaction: string): number => firstSeenMs.get(transaction) ?? nowMs;
    firstSeenMs = new Map(rows.map(({ transaction }) => [transaction, seenMs(transaction)]));
    return rows
      .map((row) => ({ ...row, ageMs: row.ageMs ?? nowMs - seenMs(row.transaction) }))
      .sort((a, b) => b.ageMs - a.ageMs);
  };
}

/** `modes` is a pattern for the modes of pg_locks. Row locks and predicate locks hold up no change of a table. */
export function watchHolders(session: pg.Client, relation: string, modes = ""): () => Promise<Holder[]> {
  const holders = watchLocks(
    session,
    `l.locktype = 'relation' and l.relation = $1::regclass and l.mode ~ $2 and l.mode <> 'SIReadLock'
     and l.database = (select oid from pg_database where datname = current_database())`,
  );
  return () => holders(relation, modes);
}

export const named = (holders: readonly Holder[]): string =>
  listed(holders.map(({ who, ageMs }) => `${who} for ${(ageMs / 1000).toFixed(1)} s`));

export const heldUp = (what: string, holders: readonly Holder[]): Error =>
  materializerErrors.error(
    "held_up",
    `open transactions hold up ${what}: ${named(holders) || "they change too quickly to be named"}. ` +
      "End them, or let a switch do that with --cancel-after",
  );

/** An idle transaction ends only with its session. */
export async function cancel(session: pg.Client, holders: readonly Holder[]): Promise<void> {
  for (const { pid, who } of holders.filter(({ pid }) => pid !== null)) {
    await session.query("select pg_terminate_backend($1)", [pid]).catch((cause: unknown) => {
      const text = `can't cancel ${who}: end it yourself, or grant pg_signal_backend to ${session.user}`;
      throw materializerErrors.error("held_up", text, { cause });
    });
  }
}

export const cancelOld = (
  session: pg.Client,
  holders: readonly Holder[],
  { cancelAfterMs = Number.POSITIVE_INFINITY }: SwitchOptions,
): Promise<void> =>
  cancel(
    session,
    holders.filter(({ ageMs }) => ageMs > cancelAfterMs),
  );

/** Waits for those that hold something now, so that no pause begins behind a long one. */
export async function outwait(
  session: pg.Client,
  holdersNow: () => Promise<Holder[]>,
  turn: Turn,
  options: SwitchOptions,
): Promise<void> {
  const deadlineMs = performance.now() + patienceMs + (options.cancelAfterMs ?? 0);
  let holders = await holdersNow();
  const first = new Set(holders.map(({ transaction }) => transaction));
  while (holders.length > 0) {
    if (performance.now() > deadlineMs) {
      throw heldUp("the switch", holders);
    }
    turn.doing(`waiting for ${named(holders)}`, "waiting");
    await cancelOld(session, holders, options);
    await sleep(100, turn.signal);
    holders = (await holdersNow()).filter(({ transaction }) => first.has(transaction));
  }
}

export type TableChange = {
  readonly table: string;
  readonly sql: string;
  /** The modes of pg_locks that conflict with it, as a pattern. */
  readonly conflicts: string;
};

/**
 * One transaction, which holds up the application for `lockWaitMs` at most. Its first lock holds up no reader or writer,
 * and waits longer: autovacuum gives way only after deadlock_timeout.
 */
export async function changePolitely(
  session: pg.Client,
  { table, sql, conflicts }: TableChange,
  turn: Turn,
  options: SwitchOptions = {},
): Promise<void> {
  const deadlineMs = performance.now() + patienceMs + (options.cancelAfterMs ?? 0);
  const holdersNow = watchHolders(session, table, conflicts);
  for (;;) {
    try {
      await session.query(
        `set local lock_timeout = '3s'; lock table only ${table} in share update exclusive mode;
         set local lock_timeout = ${lockWaitMs}; ${sql}`,
      );
      return;
    } catch (error) {
      if (!isLockTimeout(error)) {
        throw error;
      }
    }
    const holders = await holdersNow();
    if (performance.now() > deadlineMs) {
      throw heldUp(`a change of ${table}`, holders);
    }
    turn.doing(`waiting for a lock on ${table}: ${named(holders)}`, "waiting");
    await cancelOld(session, holders, options);
    await sleep(4 * lockWaitMs, turn.signal);
  }
}
