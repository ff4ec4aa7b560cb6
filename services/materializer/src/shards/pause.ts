/**
 * Lets the transactions of gateways end on all shards, and keeps new ones out. See
 * extension/src/sharding/transaction/gate.c.
 */
import { sleep } from "@quorate/common";
import type pg from "pg";
import type { SwitchOptions } from "../mover.ts";

/** The gates close at one moment, which is so far ahead that all have heard of it. Nobody waits before it. */
const noticeUs = 30_000n;
const lookEveryMs = 2;

const microseconds = (time: string): string => `(extract(epoch from ${time}) * 1000000)::bigint`;
const timeOf = (us: bigint): string => `'epoch'::timestamptz + '${us} microseconds'`;
const latestOf = (times: readonly bigint[]): bigint =>
  times.reduce((one, other) => (one > other ? one : other));

type Look = { readonly nowUs: bigint; readonly youngestUs: bigint | undefined };

async function look(session: pg.Client, first: string): Promise<Look> {
  const results = await session.query(
    `${first}; select ${microseconds("clock_timestamp()")} as now, ${microseconds("max(begun)")} as youngest from quorate.entered()`,
  );
  const { now, youngest } = ([results].flat().at(-1) as pg.QueryResult).rows[0];
  return { nowUs: BigInt(now), youngestUs: youngest === null ? undefined : BigInt(youngest) };
}

/** Ends when no gateway has a transaction on these shards. It stays so while the sessions live. */
export async function pauseGateways(
  sessions: readonly pg.Client[],
  { cancelAfterMs }: SwitchOptions,
  signal: AbortSignal,
): Promise<void> {
  const onAll = (sql: string) => Promise.all(sessions.map((session) => look(session, sql)));
  const admit = (until: string) => onAll(`select quorate.close_gate(${until})`);
  const cancelSql =
    cancelAfterMs === undefined
      ? ""
      : `select pg_terminate_backend(pid) from quorate.entered() where begun < clock_timestamp() - '${cancelAfterMs} ms'::interval`;
  let admitsUs = latestOf((await onAll(cancelSql)).map(({ nowUs }) => nowUs)) + noticeUs;
  for (;;) {
    let looks = await admit(timeOf(admitsUs));
    const isEmpty = (): boolean => looks.every(({ youngestUs }) => youngestUs === undefined);
    if (isEmpty() && looks.some(({ nowUs }) => nowUs > admitsUs)) {
      looks = await admit("'-infinity'");
      if (isEmpty()) {
        return;
      }
    } else {
      await sleep(lookEveryMs, signal);
    }
    // Who has entered on one shard may need the others.
    admitsUs = latestOf([admitsUs, ...looks.map(({ youngestUs }) => youngestUs ?? 0n)]);
  }
}

/** Younger transactions may well end within a pause. */
const oldMs = 500;

/** What would make the pause long on this shard, for people. */
export async function obstaclesOn(session: pg.Client, id: string, options: SwitchOptions): Promise<string[]> {
  const { rows } = await session.query<{ what: string }>(
    `with locking as (
       select l.pid from pg_locks l join quorate.held h on h.move = $1 join pg_class c on c.oid in (h.relation, h.shadow, h.spare)
       where l.relation in (c.oid, c.reltoastrelid) and l.mode <> 'SIReadLock'
         and l.database = (select oid from pg_database where datname = current_database()))
     select format('transaction "%s" is prepared since %s', gid, prepared::timestamptz(0)) as what
     from pg_prepared_xacts where database = current_database() and prepared < now() - $2::interval
       and (gid like 'quorate:%' or exists (select from locking where pid is null))
     union all
     select format('process %s of %s has a transaction since %s', pid, usename, xact_start::timestamptz(0))
     from pg_stat_activity a where backend_type = 'client backend' and xact_start < now() - $2::interval
       and case when pid in (select e.pid from quorate.entered() e) then $3
         else pid in (select l.pid from locking l) and application_name not like 'quorate materializer%'
           and ($3 or quorate.map_version() is not null) end
     union all
     select format('process %s runs %s', pid, query) from pg_stat_activity
     where backend_type = 'autovacuum worker' and query like '%(to prevent wraparound)' and pid in (select l.pid from locking l)`,
    [id, `${oldMs} ms`, options.cancelAfterMs === undefined],
  );
  return rows.map(({ what }) => what);
}
