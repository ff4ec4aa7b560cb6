// needs: postgres
/** A follower that has much to replay, or may not replay, serves the quorum all the same. */

import { expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

/** Much work: each is a copy of some three hundred files. What follows is more log than replay reads ahead. */
const copies = 10;
const filler = "select pg_logical_emit_message(false, 'filler', repeat('x', 1000000))";
const databases = "select count(*) from pg_database where datname like 'copy%'";

test("a follower streams from a new leader before it has replayed what it has", async (t) => {
  const cluster = await threeNodes(t, majority, ["autovacuum = off"]);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await n3.sql("select pg_wal_replay_pause()");
  await n3.untilValue("select pg_get_wal_replay_pause_state()", "paused");
  for (let i = 0; i < copies; i++) {
    await n1.sql(`create database copy${i} strategy file_copy`);
    await n1.sql(filler);
  }
  await n2.untilValue(databases, String(copies));
  await n1.kill9();
  for (const each of [n2, n3]) {
    expectOk(await each.ask({ cmd: "fence", term: 3 }));
  }
  await n3.sql("select pg_wal_replay_resume()");
  await cluster.lead("n2", 3, majority, ["n3"]);
  await n2.sql("insert into t values (1)"); // needs n3
  t.not(await n3.value(databases), String(copies), "it has still much to replay");
  await n3.untilValue("select count(*) from t", "1");
  t.equal(await n3.value(databases), String(copies));
});

for (const [what, settings, wait] of [
  [
    "is paused",
    [],
    async (server: Server) => {
      await server.sql("select pg_wal_replay_pause()");
      await server.untilValue("select pg_get_wal_replay_pause_state()", "paused");
    },
  ],
  ["waits for recovery_min_apply_delay", ["recovery_min_apply_delay = 1h"], async () => undefined],
] as const) {
  test(`the next leader needs a follower whose replay ${what}`, async (t) => {
    const cluster = await threeNodes(t, majority, ["autovacuum = off"]);
    const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
    for (const each of settings) {
      await n3.configure(each);
    }
    await n3.sql("select pg_reload_conf()");
    await wait(n3);
    await n1.sql("insert into t values (1)");
    await n2.untilValue("select count(*) from t", "1");
    await n1.kill9();
    await cluster.lead("n2", 3, majority, ["n3"]);
    await n2.sql("insert into t values (2)");
    t.equal(await n3.value("select count(*) from t"), "0", "it has replayed nothing of that");
  });
}

test("a node that is elected doesn't wait for recovery_min_apply_delay", async (t) => {
  const cluster = await threeNodes(t, majority, ["autovacuum = off"]);
  const [n1, n2] = ["n1", "n2"].map((id) => cluster.node(id)) as [Server, Server];
  await n2.configure("recovery_min_apply_delay = 1h");
  await n2.sql("select pg_reload_conf()");
  await n1.sql("insert into t values (1)");
  await n1.kill9();
  await cluster.lead("n2", 3, majority, ["n3"]);
  t.equal(await n2.value("select count(*) from t"), "1");
});
