/**
 * Lets the transactions of gateways end on all shards, and keeps new ones out. See
 * extension/src/sharding/catalog/gate.c.
 */
import { sleep } from "@quorate/common";
import type pg from "pg";
import type { SwitchOptions } from "../mover.ts";

const lookEveryMs = 2;

const youngestSql = "select (extract(epoch from max(begun)) * 1000000)::bigint as us from quorate.entered()";

/** Runs `first` on all shards. Returns when the youngest transaction began that had entered on one after that. */
async function youngestAfter(sessions: readonly pg.Client[], first: string): Promise<bigint | undefined> {
  const answers = await Promise.all(sessions.map((session) => session.query(`${first}; ${youngestSql}`)));
  return answers
    .flatMap((results) => ([results].flat().at(-1) as pg.QueryResult).rows[0].us ?? [])
    .map((us: string) => BigInt(us))
    .sort((one, other) => Number(other - one))[0];
}

/** Ends when no gateway has a transaction on these shards. It stays so while the sessions live. */
export async function pauseGateways(
  sessions: readonly pg.Client[],
  { cancelAfterMs }: SwitchOptions,
  signal: AbortSignal,
): Promise<void> {
  const admit = (until: string) => youngestAfter(sessions, `select quorate.close_gate(${until})`);
  if (cancelAfterMs !== undefined) {
    const cancelSql = `select pg_terminate_backend(pid) from quorate.entered() where begun < clock_timestamp() - '${cancelAfterMs} ms'::interval`;
    await youngestAfter(sessions, cancelSql);
  }
  for (;;) {
    // Who has entered on one shard may need the others. Nobody enters until all of them know whom to admit.
    const youngestUs = await admit("'infinity'");
    let leftUs = await admit(
      youngestUs === undefined ? "'-infinity'" : `'epoch'::timestamptz + '${youngestUs} microseconds'`,
    );
    if (youngestUs === undefined && leftUs === undefined) {
      return;
    }
    while (leftUs !== undefined) {
      await sleep(lookEveryMs, signal);
      leftUs = await youngestAfter(sessions, "");
    }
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
