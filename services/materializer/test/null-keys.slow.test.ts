// needs: postgres
/** Rows without a key or a parent are moved, moved back and resharded while they change. Compared with one server. */
import { Random } from "@quorate/lab/random.ts";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import tap, { type Test, test } from "tap";
import { startLogicalShards } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const shards = await startLogicalShards(tap, 2);
const home = shards.servers[0] as RawServer;
await home.sql("create database plain");
const [app, plain] = [await shards.client(), await home.connect("", "plain")];
const bench = await Workbench.open(tap, home, { moverOf: moversOn(shards.shard) });
const onBoth = (sql: string) => Promise.all([app.query(sql), plain.query(sql)]);

await onBoth(`
  create table polls (id int primary key, org text, n int default 0);
  create table uploads (id int primary key, poll int references polls on delete set null, n int default 0);
  create table chunks (id int primary key, upload int not null references uploads on delete cascade, n int default 0);
  create table events (id int, org text, n int default 0);
  insert into polls select n, nullif(n % 7, 0) from generate_series(1, 40) n;
  insert into uploads select id, nullif(id, id / 3 * 3) from polls;
  insert into chunks select id, id from uploads; insert into events table polls`);

const random = new Random(66);
let nextId = 100;

/** `changesKeys`: otherwise no row with followers leaves its shard, which may restart a copy from several shards to one. */
async function write(changesKeys: boolean): Promise<void> {
  const [id, some] = [nextId++, () => `id % 10 = ${random.whole(0, 9)}`];
  const changes = [
    `update polls set org = case when org is null then id::text end where ${some()}`,
    `update uploads set poll = case when poll is null then ${id} end where ${some()}`,
    `delete from polls where id = ${random.whole(1, 40)}`,
  ];
  for (const sql of [
    `insert into polls values (${id}, ${id}), (${-id}, null); insert into uploads values (${id}, ${-id}), (${-id}, null)`,
    `insert into chunks values (${id}, ${id}), (${-id}, ${-id}); insert into events values (${id}, null)`,
    `update events set org = case when org is null then id::text end where ${some()}`,
    ...(changesKeys ? changes : []),
    ...["polls", "uploads", "chunks", "events"].map((table) => `update ${table} set n = n + 1`),
    `delete from uploads where id = ${2 - id}`,
  ]) {
    await onBoth(sql);
  }
}

async function carryOut(t: Test, call: string, merges: "before" | "after"): Promise<void> {
  const [{ name }] = (await bench.client.query(`select quorate.${call} as name`)).rows;
  bench.restart();
  await bench.until(name, "to follow", (seen) => (seen["compared"] ?? seen["problem"]) !== null);
  for (const order of ["switch", "reverse", "switch", "complete"] as const) {
    const changesKeys = (order === "switch") === (merges === "after");
    await write(changesKeys);
    await write(changesKeys);
    t.match(await bench.order(name, "compare"), { compared: "equal" });
    await bench.order(name, order, { mostPauseMs: 9_000 });
    for (const rows of [
      "polls where org is null",
      "events where org is null",
      "events",
      "polls p full join uploads u on u.poll = p.id full join chunks c on c.upload = u.id",
    ]) {
      const [found, wanted] = await onBoth(
        `select x::text collate "C" from (select * from ${rows}) x order by 1`,
      );
      t.same(found.rows, wanted.rows, `${rows} after ${order}`);
    }
  }
}

const holders = () => shards.onEach("select exists (select from uploads where poll is null)");

test("a move", async (t) => {
  const wish = {
    polls: { key: "org" },
    events: { key: "org" },
    uploads: { key: "poll" },
    chunks: { key: "upload" },
  };
  await carryOut(t, `move_tables('app', '${JSON.stringify(wish)}')`, "after");
  await write(true);
  t.same(await holders(), [true, false]);
});

test("a reshard gives the null key to another shard", async (t) => {
  await carryOut(t, "balance_shards('app', '{s2}')", "before");
  t.same(await holders(), [false, true]);
});
