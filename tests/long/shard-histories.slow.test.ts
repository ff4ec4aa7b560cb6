// needs: postgres
// timeout: 30 minutes
/**
 * The clients of tests/shards/histories.slow.test.ts meet no anomaly while leaders hand over or are killed, and while a shard is
 * split. QUORATE_KILLS: default 4. QUORATE_SEED repeats the choices.
 */
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { commitWays, startCommits } from "../shards/histories/commits.ts";
import { anomaliesIn, summaryOf } from "../shards/histories/history.ts";
import { listWays, startLists } from "../shards/histories/lists.ts";
import { Site } from "../shards/histories/site.ts";
import { startValues, valueWays } from "../shards/histories/values.ts";

const seed = Number(process.env["QUORATE_SEED"] ?? Date.now() % 1_000_000);
const kills = Number(process.env["QUORATE_KILLS"] ?? 4);

test(`histories with leader changes and a reshard (seed ${seed})`, async (t) => {
  const site = await Site.start(t);
  await site.run("node", "add", "--shard", "s2");
  await site.run("node", "add", "--shard", "s2");
  const [home, s2, s3] = site.shards as [TestCluster, TestCluster, TestCluster];
  const random = new Random(seed);
  const sessions = await site.prepare(t, random);
  const allWays = [...valueWays, ...commitWays, ...listWays];
  startValues(sessions);
  startCommits(sessions);
  startLists(sessions);
  const goOn = () => site.whileSlow(random.pick(site.shards), random, () => sessions.progress(allWays, 3));
  /** Errors are allowed until all kinds of clients work again. */
  const withFault = async (what: string, cause: () => Promise<unknown>): Promise<void> => {
    sessions.hasFault = true;
    await cause();
    await sessions.progress(allWays, 1);
    await Promise.all(site.shards.map((shard) => shard.waitUntilWhole(180_000)));
    await goOn();
    sessions.hasFault = false;
    t.comment(`${what}: ${sessions.history.length} operations so far`);
  };

  await goOn();
  await withFault("a switchover", async () => {
    const leader = await s2.leader();
    await site.run("switchover", "--shard", "s2", "--to", s2.ids.find((id) => id !== leader) as string);
  });
  // A follower takes over on s2. The other two shards have one node each, which starts again.
  for (let kill = 0; kill < kills; kill++) {
    const shard = [s2, home, s2, s3][kill % 4] as TestCluster;
    await withFault(`a kill on ${shard.open.file.cluster}`, async () =>
      shard.killPostgres(await shard.leader()),
    );
  }
  await withFault("a reshard", async () => {
    await site.run("reshard", "split", "s3", "--into", "s3,s4", "--database", "shop");
    await goOn();
    await site.run("workflow", "switch", "--max-pause", "20s");
    await goOn();
    await site.run("workflow", "complete");
  });

  await site.finish(sessions);
  t.comment(JSON.stringify(Object.fromEntries(sessions.counts)));
  t.same(summaryOf(anomaliesIn(sessions.history)), [], `${sessions.history.length} operations`);
});
