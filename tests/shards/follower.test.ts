// needs: postgres
/** A shard's follower has the map and its guards. Blocks and decisions that it has confirmed outlive the leader. */
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";

test("a shard changes its leader", async (t) => {
  const cluster = await makeCluster({ nodes: 2 });
  t.teardown(() => cluster.dispose());
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  await n1.start();
  await n2.start();
  await cluster.lead("n1", 2, "2(n1,n2)", ["n2"]);
  const identifier = await n1.value("select system_identifier from pg_control_system()");
  await n1.sql("create extension quorate");
  await n2.untilValue("select quorate.map() is null", "t");
  const reader = await n2.connect("-cquorate.map=1.2");
  await reader.query("select quorate.map()");

  await n1.sql(`select quorate.init_shard('s1', 's1', '{s1,s2}', '{${identifier},7}')`);
  const define = (text: string) => n1.sql(`set local quorate.everywhere = on; ${text}`);
  await define("create table t (k int, id serial); select quorate.shard_table('t', 'k')");
  await n2.untilValue("select quorate.map_version()", "1.2");
  await t.resolves(reader.query("table t"));
  await define("alter table t add c int");
  await n2.untilValue("select quorate.map_version()", "1.3");
  await t.rejects(reader.query("table t"), { code: "QR010" }, "a follower's old session learns of the map");

  const take = "select low from quorate.take_block('public.t_id_seq', 2)";
  t.equal(await n1.value(take), "1");
  await n1.sql("select quorate.decide('a', 1, '{s2}')");
  await n2.stop();
  // These values are in the log already, so nextval() alone would wait for nobody.
  const unconfirmed = t.rejects(n1.value(take), "without a quorum no block is given");
  await n1.untilValue("select waiting from quorate.status()", "1");
  await n1.kill9();
  await unconfirmed;

  await n2.start();
  await cluster.lead("n2", 3, "n2");
  t.ok(Number(await n2.value(take)) > 2, "the new leader goes on after the block");
  t.equal(await n2.value("select quorate.settle('a', 1, '7')"), "committed");
});
