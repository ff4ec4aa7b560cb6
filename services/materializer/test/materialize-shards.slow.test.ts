// needs: postgres
/** Materialised tables over shards, while clients write through a gateway and the runner dies. */
import { poll } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import type { Step } from "@quorate/sharding/workflow.ts";
import tap, { test } from "tap";
import { begin, nameOf, openBench, untilEqual, type Wish } from "./lib/materialized.ts";
import { startLogicalShards } from "./lib/shards.ts";

const shards = await startLogicalShards(tap, 2);
let beforeStep = (_: Step): void => {};
const bench = await openBench(tap, shards.servers[0] as RawServer, shards.shard, {
  limits: { chunkBytes: 30_000, snapshotMs: 0, sessions: 2 },
  beforeStep: (step) => beforeStep(step),
});
const client = await shards.client();
const ids = 2_000;
await client.query(`
  create table orders (id int primary key, customer int not null, region text, total numeric(12, 2), note text);
  alter table orders alter note set storage external; create table days (day int)`);
await client.query("select quorate.shard_table('orders', 'id'), quorate.reference_table('days')");
await client.query("insert into days values (1)");
await client.query(`insert into orders select n, n % 50, nullif('r' || n % 5, 'r0'), nullif(n % 7, 0) / 4.0,
  case when n % 100 = 0 then repeat(md5((n % 3)::text), 300) end from generate_series(1, ${ids}) n`);

const wishes: readonly Wish[] = [
  {
    table: "by_customer",
    query: "select customer, region, count(*), sum(total) from orders group by 1, 2",
    key: "customer",
  },
  {
    table: "by_note",
    query: "select note, count(total), sum(id) from orders where customer < 40 group by note",
    shard: "s2",
  },
  { table: "copy", query: "select customer, note, total from orders where region <> 'r1'", key: "customer" },
];

function randomChange(random: Random): string {
  const [id, n] = [random.below(ids + 100), random.below(60)];
  return random.pick([
    `update orders set customer = ${n} where id in (${id}, ${100 * random.below(20)})`,
    `update orders set total = ${n % 3 === 0 ? "null" : n / 4} where id between ${id} and ${id + 5}`,
    `update orders set region = ${n % 3 === 0 ? "null" : `'r${n % 7}'`} where id = ${id}`,
    `update orders set note = ${n % 2 === 0 ? "null" : `repeat(md5('${n % 5}'), 300)`} where id = ${id}`,
    `delete from orders where id = ${id}`,
    `insert into orders values (${id}, ${n}) on conflict do nothing`,
  ]);
}

test("they stay exact under load, with a death at each step", async (t) => {
  const random = new Random(20);
  let [written, isOver] = [0, false];
  const writer = await shards.client();
  const load = (async () => {
    for (; !isOver; written++) {
      await writer.query(randomChange(random));
    }
  })().catch((error: unknown) => t.error(error, "the client gets no error"));
  const untilMore = (more: number, before = written) =>
    poll(() => written > before + more, { what: "more writes", timeoutMs: 60_000 });

  const deaths = new Set(["settle", "open", "copy", "index", "follow", "compare"]);
  beforeStep = ({ kind }) => void (deaths.delete(kind) && bench.restart());
  await begin(bench, ...wishes);
  for (const wish of wishes) {
    await bench.until(nameOf(wish), "to be made", ({ state }) => state !== "preparing");
  }
  for (let round = 0; round < 8; round++) {
    await untilMore(40);
    bench.restart();
  }
  for (const wish of wishes) {
    t.equal((await bench.untilFollowing(nameOf(wish)))["compared"], "equal");
    await untilMore(100);
    await bench.order(nameOf(wish), "compare");
  }
  t.same([...deaths], []);
  isOver = true;
  await load;
  for (const wish of wishes) {
    await untilEqual(client, wish);
  }
  const joined = "select count(*) > 0 from by_note b join days d on true join orders o on o.id = b.count";
  await t.resolves(client.query(joined), "also shards without its rows know that it is whole");
  const counts = "select array[count(*) > 0, (select count(*) > 0 from by_customer)] from copy";
  t.same((await shards.onEach(counts)).flat(), [true, true, true, true], "both shards have rows");
  t.equal(new Set(await shards.onEach("select quorate.definitions_digest()")).size, 1);
});

test("what would break them is refused, and other definitions work", async (t) => {
  for (const sql of [
    "truncate orders",
    "delete from copy where customer = 1",
    "delete from by_note",
    "alter table orders alter customer drop not null",
    "select quorate.reference_table('copy')",
  ]) {
    await t.rejects(client.query(sql), { code: "55006" }, sql);
  }
  const home = await shards.direct("s1");
  for (const [call, refusal] of [
    [`plan_move('{"orders": {"key": "customer"}}')`, /is a materialised table, or the source of one/],
    [`plan_move('{"by_note": {"to": "s1"}}')`, /is a materialised table, or the source of one/],
    ["add_shard('s3', '1')", /is a materialised table, or the source of one/],
    ["plan_materialized('t', 'select region from orders', 'region', null)", /may be null/],
    ["plan_materialized('t', 'select id + 1 as k from orders', 'k', null)", /cannot be the key/],
    ["plan_materialized('t', 'select id from orders', null, 's9')", /no shard "s9"/],
    ["plan_materialized('t', 'select day from days', null, null)", /reference table/],
    ["plan_materialized('t', 'select note from copy', null, null)", /materialised itself/],
  ] as const) {
    await t.rejects(home.query(`select quorate.${call}`), refusal, call);
  }
  await client.query(
    "alter table days add name text; create index on copy (customer); alter table orders add more int",
  );
  await client.query("delete from orders where customer > 3");
  for (const wish of wishes) {
    await untilEqual(client, wish);
  }
});

test("after a row for which the query fails, readers get an error until all streams have copied again", async (t) => {
  const wish = {
    table: "shares",
    query: "select customer, 1000 / (id + 1) as share from orders",
    key: "customer",
  };
  await begin(bench, wish);
  await bench.untilFollowing(nameOf(wish));
  await client.query("insert into orders values (-1, 1)");
  await bench.until(nameOf(wish), "to fail in the copy", ({ problem }) => /can't copy/.test(problem));
  for (const sql of [
    "table shares",
    "select count(*) from shares",
    "select * from shares where customer = 1",
    "select * from shares where customer = 2",
    "select * from shares s join orders o on o.id = s.share",
    "copy shares to stdout",
  ]) {
    await t.rejects(client.query(sql), { code: "55000", message: /is incomplete/ }, sql);
  }
  await client.query("delete from orders where id = -1");
  await untilEqual(client, wish);
  await bench.order(nameOf(wish), "cancel");
});

test("cancel leaves nothing", async (t) => {
  for (const wish of wishes) {
    await bench.order(nameOf(wish), "cancel");
  }
  const leftSql = `select (select count(*) from pg_replication_slots) + (select count(*) from pg_publication)
    + (select count(*) from pg_class where relreplident = 'f' or relname ~ '^(ledger_|query_|materialized|copy)')`;
  t.same(await shards.onEach(leftSql), ["0", "0"]);
  t.equal(new Set(await shards.onEach("select quorate.definitions_digest()")).size, 1);
  await t.resolves(client.query("truncate orders"));
});
