// needs: postgres
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";
import { formerLeader, leaderAmong, leaderServer, shardServers } from "../src/leaders.ts";
import { withSession } from "../src/server.ts";

test("the way to another shard's leader", async (t) => {
  const cluster = await makeCluster({ nodes: 2 });
  t.teardown(() => cluster.dispose());
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  await Promise.all([n1.start(), n2.start()]);
  await cluster.lead("n1", 2, "2(n1,n2)", ["n2"]);
  await n1.sql("create extension quorate");
  const nodes = [n2, n1].map(({ socketDirectory }) => ({ socketDirectory, port: 5432 }));
  const nodeAt = (leader: Parameters<typeof leaderServer>[2]) =>
    withSession(leaderServer("s2", "postgres", leader), AbortSignal.timeout(60_000), async (client) => {
      await client.query("begin read only; commit; create temp table t ()");
      return (await client.query("select node_id from quorate.status()")).rows[0].node_id;
    });
  const found = () => leaderAmong("s2", nodes);

  t.equal(await nodeAt(found), "n1");
  const follower = async () => ({ socketDirectory: n2.socketDirectory, port: 5432 });
  await t.rejects(nodeAt(follower), /can't connect to s2/, "a node that has become a follower since");
  await n2.stop();
  await t.rejects(found(), /s2 has no leader/, "one that believes that it leads, but may have been replaced");
});

test("a remembered leader that has changed is found at the first attempt", async (t) => {
  const cluster = await makeCluster({ nodes: 2 });
  t.teardown(() => cluster.dispose());
  const nodes = [cluster.node("n1"), cluster.node("n2")];
  await Promise.all(nodes.map((node) => node.start()));
  await cluster.lead("n1", 2, "2(n1,n2)", ["n2"]);
  await cluster.node("n1").sql("create extension quorate");
  const shard = shardServers(async () =>
    nodes.map(({ socketDirectory }) => ({ socketDirectory, port: 5432 })),
  );
  const former = formerLeader(
    "the old cluster",
    nodes.map(({ socketDirectory: host }) => ({ config: { host, user: "postgres" }, sidecar: "" })),
  );
  const reached = () =>
    Promise.all(
      [former, shard("s2", "postgres")].map((server) =>
        withSession(server, AbortSignal.timeout(60_000), async (client) => {
          return (await client.query("select node_id from quorate.status()")).rows[0].node_id;
        }),
      ),
    );

  t.same(await reached(), ["n1", "n1"]);
  await cluster.node("n1").stop();
  await cluster.lead("n2", 3, "1(n2)");
  t.same(await reached(), ["n2", "n2"]);
});
