/** The same kills under the same load, with Patroni in Quorate's place. */
import { setTimeout as delay } from "node:timers/promises";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { Pgbench } from "@quorate/lab/load/pgbench.ts";
import { summarize } from "@quorate/lab/statistics.ts";
import { PatroniCluster, type PatroniOptions } from "./lib/patroni-cluster.ts";

export type PatroniLoad = {
  readonly kills: number;
  readonly clients: number;
  readonly scale: number;
  readonly settleMs: number;
};

export type PatroniResult = {
  readonly profile: string;
  readonly gap: ReturnType<typeof summarize>;
  /** With its defaults Patroni starts a crashed primary again. */
  readonly leaderChanges: number;
  readonly acked: number;
  readonly lost: number;
};

export async function measurePatroni(
  options: PatroniOptions,
  load: PatroniLoad,
  say: (line: string) => void,
): Promise<PatroniResult> {
  await using cleanups = new AsyncDisposableStack();
  const cluster = await PatroniCluster.start({ teardown: (clean) => cleanups.defer(clean) }, options);
  const ask = (id: string, sql: string) =>
    withClient({ connectionString: cluster.url(id) }, async (client) => (await client.query(sql)).rows);
  let leader = await cluster.untilWhole();
  await ask(
    leader,
    "create table append_log (id bigint primary key, at timestamptz default clock_timestamp())",
  );
  const pgbench = new Pgbench(cluster, load);
  await pgbench.initialize();
  const append = new AppendClient(() => cluster.urls);
  cleanups.defer(() => pgbench.stop());
  cleanups.defer(() => append.stop());
  pgbench.start();
  append.start();
  await append.ackAfter();
  const gaps: number[] = [];
  let leaderChanges = 0;
  for (let kill = 1; kill <= load.kills; kill++) {
    await delay(load.settleMs);
    const [from, killedMs] = [await cluster.untilWhole(), performance.now()];
    cluster.killPostgres(from);
    // A backend that outlives its postmaster may answer once more.
    await append.ackAfter(killedMs + 500);
    const { gapMs } = append.longestGapSince(killedMs);
    gaps.push(gapMs);
    leader = await cluster.untilWhole();
    leaderChanges += Number(leader !== from);
    say(`Patroni, ${options.profile}, kill ${kill}: ${from} → ${leader}, write gap ${Math.round(gapMs)} ms`);
  }
  await append.stop();
  const present = new Set((await ask(leader, "select id from append_log")).map(({ id }) => Number(id)));
  const lost = append.acks.filter(({ id }) => !present.has(id)).length;
  return { profile: options.profile, gap: summarize(gaps), leaderChanges, acked: append.acks.length, lost };
}
