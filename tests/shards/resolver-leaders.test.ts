// needs: postgres
/** Real shards finish what a gateway has left prepared, whatever happens to their leaders meanwhile (S3). */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { mostInDoubtMs } from "./kills/watch.ts";
import { connect, createMarks, mark, shardsWithMark, stepsOf, untilResolved } from "./lib/by-hand.ts";

const patiently = { timeoutMs: 120_000, intervalMs: 300 };

test("shards of three nodes", async (t) => {
  const cluster = await ShardedCluster.start(t, { nodes: 3 });
  await createMarks(cluster);
  const s2 = cluster.shard("s2");

  const longAgo = await stepsOf(cluster, "s2", "s1", 9, Date.now() - 48 * 3_600_000);
  await cluster.query("s1", `${longAgo.decide}; commit`);

  /** It stays in doubt until the returned gateway commits. */
  async function undecided(id: number) {
    const steps = await stepsOf(cluster, "s2", "s1", id);
    const gateway = await connect(cluster, "s1");
    // A decision ends its session after ten idle seconds, and a leader change may take longer.
    await gateway.query(`${steps.decide}; set local idle_in_transaction_session_timeout = 0`);
    await cluster.query("s2", steps.prepare);
    return { name: steps.name, commit: () => gateway.query("commit").finally(() => gateway.end()) };
  }

  for (const [id, how] of [
    [1, "switchover"],
    [2, "crash"],
  ] as const) {
    await t.test(`the next leader finishes it after a ${how}`, async (t) => {
      const before = await s2.leader();
      const { name, commit } = await undecided(id);
      await (how === "crash" ? s2.killPostgres(before) : cluster.run("switchover", "--shard", "s2"));
      await s2.waitForLeader((leader) => leader !== before);
      t.same(await cluster.prepared(), [name]);
      await commit();
      assertWithin(t, await untilResolved(cluster), mostInDoubtMs, "in doubt");
      t.same(await shardsWithMark(cluster, id), ["s1", "s2"]);
      await cluster.waitUntilWhole();
    });
  }

  await t.test("a switchover gets past a transaction that waits for a prepared one", async (t) => {
    const { commit } = await undecided(3);
    const waiter = await connect(cluster, "s2");
    const waited = waiter.query(`begin; ${mark(3)} on conflict do nothing; commit`);
    const control = { ...s2.superuser(await s2.leader()), options: `-c quorate.control=on ${oneShard}` };
    const switched = cluster.try("switchover", "--shard", "s2");
    // The leader quiesces for only a second, which may be too short to open a new connection.
    await withClient(control, (client) => {
      const isQuiesced = async () =>
        (await client.query("select from quorate.status() where quiesced")).rowCount === 1;
      return poll(isQuiesced, {
        what: "the leader to hold new transactions",
        timeoutMs: 60_000,
        intervalMs: 20,
      });
    });
    await commit();
    await t.resolves(waited.finally(() => waiter.end()));
    t.has(await switched, { code: 0 });
    t.same(await shardsWithMark(cluster, 3), ["s1", "s2"]);
  });

  await t.test("an old decision is removed, and its absence is never taken for an abort", async (t) => {
    const onlyNew = async () => (await cluster.query("s1", "select from quorate.decisions")).length === 3;
    await poll(onlyNew, { what: "the old decision to go", ...patiently, timeoutMs: 200_000 });
    await cluster.query("s2", longAgo.prepare);
    const givenUp = async () => /a person must decide/.test(await cluster.run("status"));
    await poll(givenUp, { what: "the resolver to give up", ...patiently });
    t.same(await cluster.prepared(), [longAgo.name]);
    await cluster.run(
      "psql",
      "--superuser",
      "--shard",
      "s2",
      "--",
      "-c",
      `COMMIT PREPARED '${longAgo.name}'`,
    );
    t.same(await shardsWithMark(cluster, 9), ["s1", "s2"]);
  });
});
