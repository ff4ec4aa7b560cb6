// needs: postgres, alone
/**
 * Transfers between accounts on different shards, while the gateway and the leaders are killed (S3). Unlike in kills.test.ts,
 * they wait for each other's locks. Then each shard has a switchover, which no client may notice.
 * QUORATE_KILLS: how often (default 6). QUORATE_SHARDS: default 2. QUORATE_NODES: of each shard, default 3.
 * QUORATE_SEED repeats the choices.
 */
import { poll, sendSignal } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { mostInDoubtMs, Watch } from "./kills/watch.ts";
import { accounts, Bank } from "./lib/bank.ts";
import { mistakesIn, openBooks, readBooks } from "./lib/books.ts";
import { untilResolved } from "./lib/by-hand.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const kills = setting("KILLS", 6);
const seed = setting("SEED", Date.now() % 1_000_000);

test(`a bank survives ${kills} kills during commits (seed ${seed})`, async (t) => {
  const cluster = await ShardedCluster.start(t, {
    shards: setting("SHARDS", 2),
    nodes: setting("NODES", 3),
  });
  await openBooks(cluster, accounts);
  const watch = new Watch(cluster);
  t.teardown(() => watch.close());
  const random = new Random(seed);
  const bank = new Bank(cluster.url, random, { fullLoad: true });
  t.teardown(() => bank.stop());
  const victims = ["gateway", "leader", "both"] as const;
  for (let kill = 0; kill < kills; kill++) {
    await bank.progress();
    const victim = victims[kill % victims.length];
    const name = random.pick(cluster.names);
    const shard = cluster.shard(name);
    const leader = await shard.leader();
    const gateway = await cluster.gatewayPid();
    const prepared = () =>
      poll(() => cluster.prepared().catch(() => undefined), { what: "all leaders", timeoutMs: 120_000 });
    // The gateway stands still for a moment, so that the kill surely meets a prepared transaction.
    const frozenInCommit = async (): Promise<boolean> => {
      sendSignal(gateway, "SIGSTOP");
      const found = (await prepared()).length > 0;
      if (!found) {
        sendSignal(gateway, "SIGCONT");
      }
      return found;
    };
    await poll(frozenInCommit, { what: "a commit on several shards", timeoutMs: 120_000, intervalMs: 100 });
    const term = watch.view(name).leader?.term ?? 0;
    const outageEnds = watch.outage();
    if (victim !== "gateway") {
      shard.killPostgres(leader);
    }
    sendSignal(gateway, victim === "leader" ? "SIGCONT" : "SIGKILL");
    const isBack = () => victim === "gateway" || (watch.view(name).leader?.term ?? 0) > term;
    await poll(isBack, { what: "a new leader", timeoutMs: 120_000, intervalMs: 20 }).finally(outageEnds);
    await watch.untilResolved();
    await cluster.waitUntilWhole();
  }
  for (const shard of cluster.shard("s1").ids.length > 1 ? cluster.names : []) {
    await bank.progress();
    const before = [...bank.errors];
    t.has(
      await cluster.try("switchover", "--shard", shard),
      { code: 0 },
      `a switchover of ${shard} at the first try`,
    );
    await bank.progress();
    t.same([...bank.errors], before, "no client has noticed it");
  }
  await bank.progress();
  await bank.stop();
  await untilResolved(cluster);

  const books = await readBooks(cluster);
  const unknown = [...bank.told.values()].filter(({ told }) => told === "unknown").length;
  const slowestMs = [...watch.inDoubtMs.values()].reduce((a, b) => Math.max(a, b), 0);
  const logs = cluster.names
    .map((name) => cluster.shard(name))
    .flatMap((shard) => shard.ids.map((id) => shard.log(id, "sidecar")))
    .join();
  const resolved = ["committed", "aborted"].map((outcome) => logs.split(`"outcome":"${outcome}"`).length - 1);
  t.ok(
    resolved.some((count) => count > 0),
    `resolvers have committed ${resolved[0]}, and aborted ${resolved[1]}`,
  );
  t.comment(`${bank.committed} committed, ${unknown} unknown; errors ${JSON.stringify([...bank.errors])}`);
  t.same(mistakesIn(books, accounts, bank.told), []);
  assertWithin(t, slowestMs, mostInDoubtMs, "the longest time in doubt once all shards had leaders");
  for (const shard of cluster.names) {
    t.not((await cluster.query(shard, "select from entries limit 1")).length, 0, `${shard} took part`);
  }
  const [lost] = books.entries;
  const half = { ...books, entries: books.entries.slice(1) };
  t.match(
    mistakesIn(half, accounts, bank.told),
    [/differs from its entries/, `${lost?.transfer} `],
    "control",
  );
});
