// needs: postgres
/**
 * Every sum over a bank's shards is right (S4), under transfers, while leaders and gateways are killed. The gateways' clocks
 * differ by two hours, and run at different rates. The control is quorate.snapshot = local.
 *
 * QUORATE_READS: default 5,000. QUORATE_KILLS: spread over the reads, default 3. QUORATE_SHARDS: default 2.
 * QUORATE_NODES: of each shard, default 3. QUORATE_READERS: clients, default 16. QUORATE_SEED repeats the choices.
 */
import { poll } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { undamp } from "./kills/undamp.ts";
import { patiently, Watch } from "./kills/watch.ts";
import { openBooks } from "./lib/books.ts";
import { checkFollowers } from "./snapshots/followers.ts";
import { SkewedGateway } from "./snapshots/gateway.ts";
import { Readers, Transfers, type WayName, ways } from "./snapshots/load.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const reads = setting("READS", 5_000);
const kills = setting("KILLS", 3);
const seed = setting("SEED", Date.now() % 1_000_000);
const [accountCount, right] = [24, 24_000];
const [writers, writersPauseMs] = [4, 60];
const skews = [
  { aheadMs: 3_600_000, gain: 0 },
  { aheadMs: -3_600_000, gain: 0.2 },
];
/** Those that a kill may cause. */
const expectedErrors = /^(lost|ECONN\w+|EPIPE|08...|57P0.|40001|QR003)$/;
const shown = (counts: ReadonlyMap<string, number>): string => JSON.stringify(Object.fromEntries(counts));

test(`${reads} sums are right under transfers and ${kills} kills (seed ${seed})`, async (t) => {
  const cluster = await ShardedCluster.start(t, {
    shards: setting("SHARDS", 2),
    nodes: setting("NODES", 3),
  });
  undamp(cluster);
  await openBooks(cluster, accountCount);
  const onShards = cluster.names.map((name) =>
    cluster.query<{ id: number }>(name, "select id from accounts"),
  );
  const accounts = (await Promise.all(onShards)).map((rows) => rows.map(({ id }) => id));
  await (setting("NODES", 3) > 1 && t.test("on followers", (t) => checkFollowers(t, cluster, accounts)));
  const gateways: SkewedGateway[] = [];
  const watch = new Watch(cluster);
  const running: { stop(): Promise<void> }[] = [];
  t.teardown(async () => {
    const stopped = running.map((each) => each.stop());
    await Promise.all([...gateways.map((each) => each.kill()), ...stopped]);
    watch.close();
  });
  for (const [at, skew] of skews.entries()) {
    gateways.push(await SkewedGateway.prepare(cluster, `skew${at}`, skew));
    await gateways[at]?.start();
  }
  const urls = (count: number, query = "") =>
    Array.from({ length: count }, (_, at) => `${gateways[at % gateways.length]?.url}${query}`);
  const random = new Random(seed);
  const transfers = new Transfers(urls(writers), accounts, random, writersPauseMs);
  running.push(transfers.clients);

  const names = Object.keys(ways) as WayName[];
  const localUrls = urls(2, `${cluster.url.includes("?") ? "&" : "?"}options=-cquorate.snapshot%3Dlocal`);
  const control = new Readers(localUrls, accounts, right, () => random.pick(names));
  running.push(control.clients);
  await poll(() => control.wrong.size === names.length && control.total >= 1_000, {
    what: "a wrong sum of each way with local",
    ...patiently,
    seen: () => `${shown(control.counts)}, errors ${shown(control.clients.errors)}`,
  });
  await control.clients.stop();
  t.pass(`control: with local, ${shown(control.wrong)} of ${shown(control.counts)} sums are wrong`);

  const [startMs, transfersBefore] = [performance.now(), transfers.distributed];
  const nextWay = (): WayName => (random.chance(0.94) ? "statement" : random.pick(names.slice(1)));
  const readers = new Readers(urls(setting("READERS", 16)), accounts, right, nextWay);
  running.push(readers.clients);
  const seen = () =>
    `${readers.total} reads, wrong ${shown(readers.wrong)}, errors ${shown(readers.clients.errors)}`;
  const readUpTo = async (wanted: number): Promise<void> => {
    const least = transfers.distributed + 10;
    while (readers.total < wanted || transfers.distributed < least) {
      const before = readers.total + transfers.distributed;
      const goesOn = () => readers.total + transfers.distributed > before;
      await poll(goesOn, { what: "more reads and transfers", ...patiently, intervalMs: 100, seen });
    }
  };

  await readUpTo(reads / (kills + 1));
  t.same([...readers.clients.messages, ...transfers.clients.messages], [], "no errors before the first kill");

  const victims = ["leader", "gateway", "both"] as const;
  for (let kill = 0; kill < kills; kill++) {
    await readUpTo((reads * (kill + 1)) / (kills + 1));
    await cluster.waitUntilWhole();
    const victim = victims[kill % victims.length];
    const [name, gateway] = [random.pick(cluster.names), random.pick(gateways)];
    const leader = await cluster.shard(name).leader();
    const prepared = async () => {
      const each = cluster.names.map((shard) =>
        watch.query(shard, "select from pg_prepared_xacts").catch(() => []),
      );
      return (await Promise.all(each)).flat().length > 0;
    };
    // The gateway stands still for a moment, so that the kill meets a commit. It is its own if a second look finds one, too.
    const frozenInCommit = async (): Promise<boolean> => {
      gateway.signal("SIGSTOP");
      const found = (await prepared()) && (await prepared());
      void (found || gateway.signal("SIGCONT"));
      return found;
    };
    await poll(frozenInCommit, { what: "a commit on several shards", ...patiently, intervalMs: 20 });
    const term = watch.view(name).leader?.term ?? 0;
    void (victim !== "gateway" && cluster.shard(name).killPostgres(leader));
    await (victim === "leader" ? gateway.signal("SIGCONT") : gateway.kill().then(() => gateway.start()));
    const isBack = () => victim === "gateway" || (watch.view(name).leader?.term ?? 0) > term;
    await poll(isBack, { what: "a new leader", ...patiently });
    t.comment(`killed ${victim} (${name}): ${seen()}`);
  }
  await readUpTo(reads);
  await Promise.all(running.map((each) => each.stop()));

  const seconds = (performance.now() - startMs) / 1000;
  const late = gateways.reduce((sum, each) => sum + each.late, 0);
  t.comment(`${readers.total} reads in ${Math.round(seconds)} s: ${shown(readers.counts)}`);
  t.comment(`${late} late attempts; the slowest read took ${Math.round(readers.slowestMs)} ms`);
  t.comment(
    `${transfers.distributed - transfersBefore} transfers over shards meanwhile; all by shards ${shown(transfers.counts)}`,
  );
  t.comment(
    `errors of readers ${shown(readers.clients.errors)}, of writers ${shown(transfers.clients.errors)}`,
  );
  for (const [code, message] of new Map([...transfers.clients.messages, ...readers.clients.messages])) {
    t.comment(`${code}: ${message}`);
  }
  t.same([...readers.wrong], [], "no sum is wrong");
  t.same([...readers.counts.keys()].sort(), names.toSorted(), "each way was used");
  t.ok(late > 0, "the clocks have differed");
  t.same(
    [...readers.clients.errors.keys()].filter((code) => !expectedErrors.test(code)),
    [],
    "no other errors",
  );
});
