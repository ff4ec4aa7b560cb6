// needs: postgres
/** Workflows inside a cluster compute indexes and conversions under the database's settings. */
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import tap, { test } from "tap";
import { begin, untilEqual } from "./lib/materialized.ts";
import { firstValue, startLogicalShards } from "./lib/shards.ts";
import { sessionOf } from "./lib/shop.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const shards = await startLogicalShards(tap, 2);
for (const shard of ["s1", "s2"]) {
  await (await shards.direct(shard)).query("alter database app set timezone = 'Asia/Kolkata'");
}
const app = await shards.client();
const admin = await sessionOf({ host: "127.0.0.1", port: shards.port, user: "postgres", database: "app" });
tap.teardown(() => admin.end());
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, { moverOf: moversOn(shards.shard) });
const add = (table: string, id: number) =>
  app.query(`insert into ${table} values (${id}, '2026-03-01 00:30')`);
const oneDay = (table: string) =>
  firstValue(app, `select sum(id)::int from ${table} where day_of(at) = '2026-03-01'`);
await app.query("set timezone = 'Asia/Kolkata'");
await app.query("set enable_seqscan = off");
await admin.query(
  "create function day_of(timestamptz) returns date immutable language plpgsql as 'begin return $1::date; end'",
);
for (const table of ["moved", "days", "facts"]) {
  await app.query(`create table ${table} (id int primary key, at timestamptz)`);
  await app.query(
    `insert into ${table} select n, '2026-03-01'::timestamptz + n * interval '1 hour' from generate_series(0, 47) n`,
  );
}
await app.query("create index on moved (day_of(at))");

test("a move, and a change of a type", async (t) => {
  const finish = async (name: string, table: string): Promise<void> => {
    bench.restart();
    t.match(await bench.untilFollowing(name), { compared: "equal" });
    await add(table, 100);
    await bench.order(name, "compare");
    await bench.order(name, "switch", { mostPauseMs: 60_000 });
    await bench.order(name, "complete");
  };
  await bench.client.query(`select quorate.move_tables('app', '{"moved": {"key": "id"}}', 'move')`);
  await finish("move", "moved");
  t.equal(await oneDay("moved"), 376);
  await bench.client.query(
    "select quorate.alter_table('app', 'days', '{alter at type date using day_of(at)}', 'alter', one_way => true)",
  );
  await finish("alter", "days");
  t.equal(await firstValue(app, "select sum(id)::int from days where at = '2026-03-01'"), 376);
});

test("a materialised table", async (t) => {
  const wish = { table: "copy", query: "select id, at from facts" };
  await begin(bench, wish);
  await bench.untilFollowing("materialize-copy");
  await untilEqual(app, wish);
  await app.query("create index on copy (day_of(at))");
  await add("facts", 100);
  await app.query("delete from facts where id = 1");
  await untilEqual(app, wish);
  t.equal(await oneDay("copy"), 375);
});
