/** Ranges change while a bank uses the shards through a gateway. Its clients get no error, and its books stay right. */
import { codeOf } from "@quorate/common";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import tap, { type Test, test } from "tap";
import { Bank } from "./lib/bank.ts";
import { startLogicalShards } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const name = "reshard-app";
const shards = await startLogicalShards(tap, 3);
const client = await shards.client();
const bank = await Bank.open(shards);
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, {
  moverOf: moversOn(shards.shard),
});

async function start(call: string, workflow = name): Promise<void> {
  await bench.client.query(`select quorate.${call}`);
  bench.restart();
  await bench.untilFollowing(workflow);
}

/** The limit is for a busy machine. */
async function carryOut(
  t: Test,
  orders: readonly ("switch" | "reverse" | "complete" | "cancel")[],
  workflow = name,
) {
  for (const order of orders) {
    await bench.order(workflow, order, { mostPauseMs: 9_000 });
    await bank.untilMore(30);
  }
  t.same(await bank.audit(), [], orders.join(", "));
}

/** `wanted`: for each shard, whether it has accounts. */
async function checkPlaces(t: Test, wanted: readonly boolean[]): Promise<void> {
  t.same(await shards.onEach("select count(*) > 0 from accounts"), wanted);
  t.same(await shards.onEach("select count(*)::int from visits where not quorate.is_here(day)"), [0, 0, 0]);
  t.equal(new Set(await shards.onEach("select quorate.definitions_digest()")).size, 1);
}

const outcomeOf = (sql: string, session = client) => session.query(sql).then(() => "ok", codeOf);

test("a wish that can't be met changes nothing", async (t) => {
  await t.rejects(bench.client.query("select quorate.balance_shards('postgres')"), { code: "42704" });
  await t.rejects(bench.client.query("select quorate.split_shard('app', null, '{s1}')"), { code: "22004" });
  await bench.client.query("select quorate.merge_shards('app', '{s1,s3}', 's1')");
  bench.restart();
  const seen = await bench.until(name, "to refuse", ({ problem }) => problem !== null);
  t.match(seen, { summary: "in app, merge s1, s3 into s1", problem: /only neighbours/ });
  await carryOut(t, ["cancel"]);
});

test("ranges change in a database that has no sharded table", async (t) => {
  await start("merge_shards('app', '{s2,s3}', 's2')");
  await carryOut(t, ["switch", "complete"]);
  const tables = { accounts: { key: "id" }, entries: { key: "account" }, visits: { key: "day" } };
  await start(`move_tables('app', '${JSON.stringify(tables)}', 'spread')`, "spread");
  await carryOut(t, ["switch", "complete"], "spread");
  await checkPlaces(t, [true, true, false]);
});

test("a split, and what it refuses meanwhile", async (t) => {
  await bank.close();
  await client.query(`create table parts (key int) partition by list (key); create table empty (key int, other int);
    select quorate.shard_table('parts', 'key'), quorate.shard_table('empty', 'key'); create table later (key int)`);
  await bank.audit();
  await start("split_shard('app', 's2', '{s2,s3}')");
  const refused = [
    "select quorate.shard_table('later', 'key')",
    "set local quorate.shard_by = key; create table joins (key int)",
    "create table part partition of parts default",
    "select quorate.shard_table('empty', 'other')",
    "select quorate.reference_table('empty')",
    "truncate empty",
    "drop table empty",
  ];
  for (const sql of refused) {
    t.equal(await outcomeOf(sql), "55006", sql);
  }
  const admin = await shards.direct("s1");
  for (const call of ["add_shard('s4', '4')", "remove_shard('s3')"]) {
    t.equal(await outcomeOf(`select quorate.${call}`, admin), "55006", call);
  }
  await carryOut(t, ["switch", "reverse"]);
  await checkPlaces(t, [true, true, false]);
  await carryOut(t, ["switch", "complete"]);
  await checkPlaces(t, [true, true, true]);
  await bank.close();
  for (const sql of refused) {
    t.equal(await outcomeOf(sql), "ok", `afterwards: ${sql}`);
  }
  await bank.audit();
});

test("home gives up its range, and gets one again", async (t) => {
  await start("balance_shards('app', '{s2,s3}')");
  await carryOut(t, ["switch", "complete"]);
  await checkPlaces(t, [false, true, true]);
  await start("balance_shards('app')");
  await carryOut(t, ["switch", "complete"]);
  await checkPlaces(t, [true, true, true]);
});

test("one key gets a shard of its own, keeps it through a merge of others, and goes back", async (t) => {
  await start("balance_shards('app', '{s1,s2}')");
  await carryOut(t, ["switch", "complete"]);
  await bank.close();
  await client.query(`create table people (key int, email text unique); select quorate.shard_table('people', 'key');
    insert into people select n, n from generate_series(1, 20) n`);
  await bank.audit();
  const onEach = () => shards.onEach("select count(*)::int from people");
  await start("isolate_key('app', '7', 's3', 'integer')");
  await carryOut(t, ["switch", "reverse", "switch", "complete"]);
  t.equal((await shards.onEach("select array(select key from people)::text"))[2], "{7}");
  await start("merge_shards('app', '{s1,s2}', 's1')");
  await carryOut(t, ["switch", "complete"]);
  t.same(await onEach(), [19, 0, 1]);
  for (const row of ["(7, '8')", "(8, '7')"]) {
    t.equal(
      await outcomeOf(`insert into people values ${row}`),
      "23505",
      `${row} is probed on the other shard`,
    );
  }
  t.same(await shards.onEach("select quorate.is_here(7)"), [false, false, true]);
  await start("merge_shards('app', '{s3}', 's1')");
  await carryOut(t, ["switch", "complete"]);
  t.same(await onEach(), [20, 0, 0]);
  await checkPlaces(t, [true, false, false]);
  await bank.close();
});
