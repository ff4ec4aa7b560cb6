// needs: postgres
/** Shards that refuse growth still commit what makes room, although that writes their maps and decisions. */
import { diskRoom } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";
import { mb, sqlAt, untilItSays, untilItWorks } from "../lib/filling.ts";

test("shards without room", { timeout: 600_000 }, async (t) => {
  const cluster = await ShardedCluster.start(t);
  const sql = sqlAt(cluster.url);
  for (const table of ["orders", "events"]) {
    await sql(`create table ${table} (id int primary key, note text)`);
    await sql(`select quorate.shard_table('${table}', 'id')`);
    await sql(`insert into ${table} select n, repeat('x', 500) from generate_series(1, 10000) n`);
  }
  await sql("create table colours (name text); select quorate.reference_table('colours')");
  await sql("insert into colours values ('red')");

  // The disk is shared with other tests, so the minimum is raised instead.
  const minimum = Math.ceil((2 * (await diskRoom(cluster.dir)).freeBytes) / mb);
  await cluster.run("cluster", "set", `quorate_disk.min_free=${minimum}MB`);
  await untilItSays(/s1: WRITES ARE REFUSED.*s2: WRITES ARE REFUSED/s, () => cluster.run("status"));
  for (const statement of [
    "insert into orders values (0)",
    "insert into orders select generate_series(20000, 20100)",
    "update orders set note = ''",
    "insert into colours values ('blue')",
    "create table another (n int)",
  ]) {
    await t.rejects(
      sql(statement),
      { code: "53100", hint: /DROP, TRUNCATE and VACUUM still work/ },
      statement,
    );
  }
  t.same(await sql("select count(*)::int from orders join events using (id)"), [{ count: 10_000 }]);
  for (const statement of [
    "delete from orders where id > 10",
    "vacuum orders",
    "truncate colours",
    "truncate events",
    "drop table events",
  ]) {
    await t.resolves(sql(statement), statement);
  }
  await cluster.run("cluster", "set", "--unset", "quorate_disk.min_free");
  await untilItWorks(sql, "insert into orders select generate_series(11, 20)");
  t.same(await sql("select count(*)::int from orders"), [{ count: 20 }]);
});
