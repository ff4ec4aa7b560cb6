/** What must not be in the way of a restore point, on one real server. */
import { poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";
import { tryPoint } from "../src/shards/points.ts";

test("a restore point", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  await server.configure("archive_mode = on\narchive_command = 'true'\nautovacuum_naptime = 1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql("create database app");
  const app = await server.connect("", "app");
  await app.query(`create extension quorate;
    select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
  const point = () => tryPoint([["s1", { socketDirectory: server.socketDirectory, port: 5432 }]], "point");

  await t.test("doesn't wait until autovacuum is done with the decisions", async (t) => {
    await app.query(`set local quorate.everywhere = on;
      alter table quorate.decisions set (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
      insert into quorate.decisions select n, n, 'committed' from generate_series(1, 50000) n`);
    const sql = "select from pg_stat_progress_vacuum where relid = 'quorate.decisions'::regclass";
    await poll(async () => (await app.query(sql)).rowCount === 1, { what: "autovacuum", timeoutMs: 60_000 });
    await t.resolves(point());
  });

  await t.test("doesn't need a database that is no shard and can't be entered", async (t) => {
    await server.sql(
      "create database odd encoding 'MULE_INTERNAL' template template0 locale_provider libc locale 'C'",
    );
    await t.resolves(point());
  });
});
