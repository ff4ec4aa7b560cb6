// needs: postgres
/**
 * Concurrent clients on three real shards get only answers that one PostgreSQL server could have given, whichever shard is
 * slow. tests/long/shard-histories.slow.test.ts adds leader changes and a reshard. QUORATE_SEED repeats the choices.
 */
import { poll } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { commitWays, startCommits } from "./histories/commits.ts";
import { anomaliesIn, hasCycleSoFar, type Operation, summaryOf } from "./histories/history.ts";
import { listWays, startLists } from "./histories/lists.ts";
import { repeatable } from "./histories/sessions.ts";
import { Site } from "./histories/site.ts";
import { cartWays, startCarts, startValues, valueWays } from "./histories/values.ts";

const seed = Number(process.env["QUORATE_SEED"] ?? Date.now() % 1_000_000);

test("the checker finds each anomaly, and none in operations that overlap", async (t) => {
  const kindsIn = (...history: Operation[]) => anomaliesIn(history).map(({ kind }) => kind);
  const [early, late, long] = [
    { began: 1, ended: 2 },
    { began: 3, ended: 4 },
    { began: 0, ended: 5 },
  ];
  const look = { kind: "look", commit: 1, way: "a read" } as const;
  const commit = { kind: "commit", commit: 1 } as const;
  const [seen, missing] = [{ ...look, ...early, found: true }, ["part of a commit is missing"]];
  t.same(kindsIn(seen, { ...look, ...late, found: false }), missing);
  t.same(kindsIn({ ...commit, ...early, told: "committed" }, { ...look, ...late, found: false }), missing);
  t.same(kindsIn(seen, { ...look, ...long, found: false }), []);
  t.same(kindsIn(seen, { ...commit, ...long, told: "failed" }), ["a rolled back commit is visible"]);
  const take = { kind: "take", commit: 1, ...early } as const;
  t.same(kindsIn(take, take), ["a job is taken twice"]);

  const claim = { kind: "claim", value: "a", told: "committed" } as const;
  const skip = { kind: "skip", value: "a", way: "an insert" } as const;
  const twice = ["a unique value is there twice"];
  const skipped = ["a row is skipped for one that the snapshot lacks"];
  t.same(kindsIn({ kind: "list", ...early, way: "a list", values: ["a", "b", "a"] }), twice);
  t.same(kindsIn({ ...claim, ...early }, { ...claim, ...late }), twice);
  t.same(kindsIn({ ...skip, ...early }, { ...claim, ...late }), skipped);
  t.same(kindsIn({ ...claim, ...early }, { ...skip, ...late, found: false }), skipped);
  const counts = [0, 1, 2].map((rows) => kindsIn({ kind: "count", ...early, way: "a read", rows }).length);
  t.same(counts, [1, 0, 1]);
  t.same(kindsIn({ ...claim, ...long }, { ...skip, ...early }), []);
});

test("the checker finds cycles", async (t) => {
  type Lists = Record<string, number[]>;
  /** Each transaction is given as what it has seen. They are numbered from 1. */
  const kindsIn = (final: Lists, ...seen: Lists[]) => {
    const [span, writers] = [{ began: 1, ended: 2 }, Object.values(final).flat()];
    const transactions = seen.map((lists, at): Operation => {
      const way = writers.includes(at + 1) ? "an append" : "a read";
      return { kind: "lists", ...span, id: at + 1, way, told: "committed", reads: Object.entries(lists) };
    });
    const lists = new Map(Object.entries(final));
    return anomaliesIn([...transactions, { kind: "final lists", ...span, lists }]).map(({ kind }) => kind);
  };
  const [final, cycle] = [{ x: [1], y: [2] }, ["transactions have no serial order"]];
  t.same(kindsIn(final, { y: [] }, { x: [] }), cycle, "write skew");
  t.same(kindsIn(final, { y: [] }, {}, { x: [], y: [2] }), cycle, "the read-only anomaly");
  t.same(
    kindsIn(final, {}, {}, { x: [1], y: [] }, { x: [], y: [2] }),
    cycle,
    "two commits in opposite orders",
  );
  t.same(kindsIn(final, { y: [] }, { x: [1] }, { x: [1], y: [] }), []);
  t.same(kindsIn(final, {}), ["a list has other writers than those that have committed"]);
});

test(`histories on three shards (seed ${seed})`, async (t) => {
  const site = await Site.start(t);
  const random = new Random(seed);

  await t.test("no anomaly, whichever shard is slow", async (t) => {
    const sessions = await site.prepare(t, random);
    const onEachShard = async (ways: readonly string[], times: number): Promise<void> => {
      for (const shard of site.shards) {
        await site.whileSlow(shard, random, () => sessions.progress(ways, times));
      }
    };
    // Distributed commits make a slow reader begin again, which would hide a value that it shows twice.
    startValues(sessions);
    await onEachShard(valueWays, 10);
    startCommits(sessions);
    startCarts(sessions);
    await onEachShard([...valueWays, ...commitWays, ...cartWays], 8);
    await sessions.stop();
    t.comment(JSON.stringify(Object.fromEntries(sessions.counts)));
    t.same(summaryOf(anomaliesIn(sessions.history)), [], `${sessions.history.length} operations`);
  });

  await t.test("SERIALIZABLE transactions have a serial order, whichever shard is slow", async (t) => {
    const sessions = await site.prepare(t, random);
    startLists(sessions);
    await sessions.progress(listWays, 40);
    for (const shard of site.shards) {
      await site.whileSlow(shard, random, () => sessions.progress(listWays, 10));
    }
    await site.finish(sessions);
    t.comment(JSON.stringify(Object.fromEntries(sessions.counts)));
    t.same(summaryOf(anomaliesIn(sessions.history)), [], `${sessions.history.length} operations`);
  });

  await t.test("control: in REPEATABLE READ, the same transactions have a cycle", async (t) => {
    const sessions = await site.prepare(t, random);
    startLists(sessions, repeatable);
    const found = async () => {
      await sessions.progress(listWays, 10);
      return hasCycleSoFar(sessions.history);
    };
    await poll(found, { what: "a cycle", timeoutMs: 240_000, intervalMs: 1 });
    await site.finish(sessions);
    t.match(summaryOf(anomaliesIn(sessions.history)).join("\n"), /^transactions have no serial order.*$/);
  });

  await t.test("control: with quorate.snapshot = local, the same clients meet anomalies", async (t) => {
    const sessions = await site.prepare(t, random, "-cquorate.snapshot=local");
    startValues(sessions);
    startCommits(sessions);
    const wanted = ["part of a commit is missing", "a unique value is there twice"] as const;
    const hasFound = () => {
      const kinds = anomaliesIn(sessions.history).map(({ kind }) => kind);
      return wanted.every((kind) => kinds.includes(kind));
    };
    await site.whileSlow(random.pick(site.shards.slice(1)), random, async () => {
      await t.resolves(poll(hasFound, { what: wanted.join(", and "), timeoutMs: 240_000, intervalMs: 250 }));
    });
    await sessions.stop();
  });
});
