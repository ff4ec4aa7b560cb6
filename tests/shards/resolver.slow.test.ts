// needs: postgres, alone
/** Real shards finish what a gateway has left prepared, also after their decider was down. resolver-leaders.test.ts changes leaders. */
import { chmodSync, mkdtempSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange, poll } from "@quorate/common";
import { paths, writeJson } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { metricsOf } from "@quorate/lab/clusters/backup-cluster.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { ShardsClient } from "@quorate/proto/shards.ts";
import { test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { mostInDoubtMs } from "./kills/watch.ts";
import { connect, createMarks, shardsWithMark, stepsOf, untilResolved } from "./lib/by-hand.ts";

const patiently = { timeoutMs: 120_000, intervalMs: 300 };

test("shards of one node", async (t) => {
  const cluster = await ShardedCluster.start(t, { backup: true });
  await createMarks(cluster);
  const [s1, s2] = [cluster.shard("s1"), cluster.shard("s2")];

  await t.test("with a decision it is committed, whichever shard decides", async (t) => {
    for (const [id, participant, decider] of [
      [1, "s2", "s1"],
      [2, "s1", "s2"],
    ] as const) {
      const steps = await stepsOf(cluster, participant, decider, id);
      await cluster.query(decider, `${steps.decide}; commit`);
      await cluster.query(participant, steps.prepare);
      assertWithin(t, await untilResolved(cluster), mostInDoubtMs, "in doubt");
      t.same(await shardsWithMark(cluster, id), ["s1", "s2"]);
    }
  });

  await t.test("without one it is rolled back, and a slow gateway can't decide any more", async (t) => {
    const steps = await stepsOf(cluster, "s2", "s1", 3);
    await cluster.query("s2", steps.prepare);
    const tookMs = await untilResolved(cluster);
    t.ok(tookMs > 1_000, `the gateway had ${tookMs} ms to decide`);
    assertWithin(t, tookMs, mostInDoubtMs, "in doubt");
    await t.rejects(cluster.query("s1", `${steps.decide}; commit`), { code: "23505" });
    t.same(await shardsWithMark(cluster, 3), []);
    t.match(await metricsOf(s2, "s2n1"), /^quorate_resolved_transactions_total\{outcome="aborted".* 1$/m);
  });

  await t.test("a decision on its way is waited for, and holds up no other", async (t) => {
    const [slow, other] = [await stepsOf(cluster, "s2", "s1", 4), await stepsOf(cluster, "s2", "s1", 5)];
    const gateway = await connect(cluster, "s1");
    await gateway.query(slow.decide);
    await cluster.query("s2", `${slow.prepare}; ${other.prepare}`);
    await poll(async () => (await cluster.prepared()).length === 1, { what: "the other one", ...patiently });
    t.same(await cluster.prepared(), [slow.name]);
    await gateway.query("commit").finally(() => gateway.end());
    await untilResolved(cluster);
    t.same([await shardsWithMark(cluster, 4), await shardsWithMark(cluster, 5)], [["s1", "s2"], []]);
  });

  await t.test(
    "while the decider is down it stays, and is shown; a restored copy leaves it alone",
    async (t) => {
      const steps = await stepsOf(cluster, "s2", "s1", 6);
      await poll(async () => (await cluster.try("backup", "now", "--shard", "s2")).code === 0, {
        what: "a backup",
        ...patiently,
      });
      await cluster.run("node", "stop", "s1n1", "--force", "--shard", "s1");
      await cluster.query("s2", steps.prepare);
      const into = mkdtempSync(path.join(tmpdir(), "quorate-"));
      chmodSync(into, 0o755);
      const copy = TestCluster.at(into, await freePortRange());
      t.teardown(() => copy.clean());
      const place = ["--into", into, "--base-port", String(copy.basePort), "--name", "s2"];
      t.match(
        await cluster.run("restore", "latest", "--shard", "s2", ...place),
        /can't take that shard's place/,
      );
      t.match(JSON.parse(await cluster.run("status", "--json")).shards, [
        { leader: null },
        { inDoubt: [{ name: steps.name, database: "app", why: /no leader of s1/ }] },
      ]);
      t.match(await metricsOf(s2, "s2n1"), /^quorate_in_doubt_seconds\{.*\} [1-9]/m);

      // The worst case: somebody has given the copy the original's name, token and neighbours.
      const config = (dir: string, id: string) =>
        JSON.parse(readFileSync(paths.sidecarConfig(dir, id), "utf8"));
      const stolen = {
        shards: config(s2.dir, "s2n1").shards,
        tokenFile: path.join(paths.secrets(s2.dir), "api.token"),
      };
      writeJson(paths.sidecarConfig(into, "n1"), { ...config(into, "n1"), ...stolen });
      writeJson(paths.clusterFile(into), { ...copy.open.file, tokenFile: stolen.tokenFile });
      copy.reopen();
      await cluster.run("node", "stop", "s2n1", "--force", "--shard", "s2");
      await cluster.run("node", "start", "s1n1", "--shard", "s1");
      t.has(await quorate("up", "--dir", into, "--detach"), { code: 0 });
      await poll(() => copy.log("n1", "sidecar").includes("a person must decide"), {
        what: "the copy to give up",
        ...patiently,
      });
      const inCopy = (sql: string) =>
        withClient(copy.superuser("n1"), async (client) => (await client.query(sql)).rows);
      const [{ identifier }] = await inCopy(
        "select system_identifier::text as identifier from pg_control_system()",
      );
      const client = new ShardsClient(`127.0.0.1:${s1.node(await s1.leader()).ports.grpc}`);
      t.teardown(() => client.close());
      const request = {
        asker: { shard: "s2", identifier },
        database: "app",
        name: steps.name,
        question: "settle",
      } as const;
      await t.rejects(
        client.call("outcome", request, 10_000),
        /was prepared by/,
        "nor would it get an answer",
      );
      await t.resolves(cluster.query("s1", `${steps.decide}; commit`), "it wasn't aborted");

      await cluster.run("node", "start", "s2n1", "--shard", "s2");
      await s2.leader();
      assertWithin(t, await untilResolved(cluster), mostInDoubtMs, "in doubt");
      t.same(await shardsWithMark(cluster, 6), ["s1", "s2"]);
      t.same(await inCopy("select gid from pg_prepared_xacts"), [{ gid: steps.name }]);
      t.same(await inCopy("select current_setting('quorate_sharding.one_shard') as asks"), [{ asks: "on" }]);
    },
  );

  await t.test("definitions in doubt don't block their own resolver", async (t) => {
    const steps = await stepsOf(cluster, "s2", "s1", 7);
    const alter = "; alter table marks add note text; create view all_marks as table marks";
    await cluster.query("s1", `${steps.decide}${alter}; commit`);
    await cluster.query("s2", steps.prepare.replace("; prepare", `${alter}; prepare`));
    assertWithin(t, await untilResolved(cluster), mostInDoubtMs, "in doubt");
    t.same(await cluster.query("s2", "select * from all_marks where id = 7"), [{ id: 7, note: null }]);
  });
});
