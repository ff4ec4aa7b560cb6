// needs: postgres
/** A schema change ends an automatic reshard, where any other reshard refuses it. */
import { codeOf, poll } from "@quorate/common";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import { giveWaySql } from "@quorate/sharding/sql/sharding-extension.ts";
import tap, { type Test, test } from "tap";
import { firstValue, startLogicalShards } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const shards = await startLogicalShards(tap, 2);
const [app, other] = [await shards.client(), await shards.client()];
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, { moverOf: moversOn(shards.shard) });
const outcomeOf = (sql: string) => app.query(sql).then(() => "ok", codeOf);
const moves = () => shards.onEach("select count(*)::int from quorate.moves");
const patiently = { mostPauseMs: 9_000, hasRestorePoint: true };

await app.query(`create type mood as enum ('sad'); create table versions (version int);
  create table orders (tenant int, id int, mood mood, primary key (tenant, id)); create index by_id on orders (id);
  create table notes (id int primary key, tenant int); create table empty (tenant int);
  select quorate.shard_table('orders', 'tenant'), quorate.shard_table('notes', 'tenant'), quorate.shard_table('empty', 'tenant')`);
await app.query("insert into orders select n, n from generate_series(1, 100) n");

const merge = { action: "merge", shards: ["s1", "s2"], into: "s1" };
const split = { action: "split", shard: "s1", into: ["s1", "s2"], at: [2 ** 30] };

async function start(change: object, givesWay = true): Promise<void> {
  await bench.start("grow", "reshard", { database: "app", change, ...(givesWay && { givesWay }) });
  await bench.untilFollowing("grow");
}

async function checkEnd(t: Test, state: string): Promise<void> {
  const seen = await bench.until("grow", "to end", (each) => /^(complete|cancelled)$/.test(each["state"]));
  t.match(seen, { state, notes: [/A schema change/] });
  const leftSql = `select ((select count(*) from pg_replication_slots where slot_type = 'logical') + (select count(*) from pg_publication)
    + (select count(*) from pg_class where relname ~ '^(shadow|ledger)_' or relreplident = 'f')
    + (select count(*) from orders where not quorate.is_here(tenant)))::int`;
  t.same(await shards.onEach(leftSql), [0, 0], "nothing is left behind");
  t.equal(await firstValue(app, "select count(*)::int from orders"), 100);
}

const conflicts = [
  "alter table orders add note text",
  "create index on orders (mood)",
  "create table lines (tenant int, id int, foreign key (tenant, id) references orders)",
  "set local quorate.shard_by = tenant; create table fresh (tenant int)",
  "select quorate.reference_table('empty')",
  "alter type mood rename value 'sad' to 'blue'",
  "drop type mood cascade",
  "truncate empty",
  "select quorate.shard_table('versions', 'version')",
  "drop table empty",
  "do $$ begin alter table orders rename id to number; end $$",
];

test("control: a manual reshard refuses schema changes", async (t) => {
  await start(merge, false);
  for (const sql of conflicts) {
    // The cascade reaches a shadow table first.
    t.equal(await outcomeOf(sql), sql.endsWith("cascade") ? "42501" : "55006", sql);
  }
  await bench.order("grow", "switch", patiently);
  await bench.order("grow", "complete");
});

test("an automatic one outlasts unrelated changes, and those that roll back", async (t) => {
  await start(split);
  await app.query(`create table if not exists orders (tenant int); create index if not exists by_id on orders (id);
    create table unrelated (id int primary key); alter table unrelated add name text; truncate unrelated; drop table if exists absent;
    create view recent as select * from versions; grant select on orders to public; comment on table orders is 'all'`);
  for (const sql of conflicts) {
    t.equal(await outcomeOf(`begin; ${sql}`), "ok", sql);
    await app.query("rollback");
  }
  t.same(await moves(), [1, 1]);
});

test("a statement without the rights doesn't even interrupt it", async (t) => {
  await Promise.all(
    shards.servers.map((each) => each.sql("set quorate.everywhere = on; grant pg_read_all_data to app")),
  );
  const copying = (await shards.direct("s1")).on("error", () => undefined);
  await copying.query("set application_name = 'quorate materializer'");
  await app.query("set role pg_read_all_data");
  for (const sql of [
    ...conflicts,
    "reindex index by_id",
    "alter type mood rename to m",
    "create policy p on orders",
  ]) {
    t.equal(await outcomeOf(sql), "42501", sql);
  }
  t.equal(await outcomeOf("vacuum full orders"), "ok", "PostgreSQL only warns");
  await app.query("reset role");
  await t.resolves(copying.query("select"));
  t.same(await moves(), [1, 1]);
});

test("a migration that has done other work cancels it, and locks only its own tables", async (t) => {
  await other.query("begin; select from notes");
  await app.query("begin; insert into versions values (1); update orders set mood = 'sad'");
  await app.query("alter table orders add note text");
  await app.query("commit");
  await other.query("commit");
  await checkEnd(t, "cancelled");
});

test("so do statements that run outside of transactions", async (t) => {
  for (const sql of [
    "drop index concurrently by_id",
    "create index concurrently on orders (note)",
    "vacuum full orders",
  ]) {
    await start(split);
    t.equal(await outcomeOf(sql), "ok", sql);
    await checkEnd(t, "cancelled");
  }
});

test("a statement that reaches only another shard than home cancels it, too", async (t) => {
  await start(split);
  const direct = await shards.direct("s2");
  await direct.query("set quorate.everywhere = on");
  await direct.query("vacuum full orders");
  await checkEnd(t, "cancelled");
});

test("a migration deletes no old side that differs, or before the backups have the new one", async (t) => {
  const migrate = () =>
    app.query("begin; alter table orders add lost int").finally(() => app.query("rollback"));
  await start(split);
  await bench.order("grow", "switch", { ...patiently, hasRestorePoint: false });
  await t.rejects(migrate(), { code: "55006", message: /switched it by hand/ });
  await bench.order("grow", "reverse", patiently);
  await bench.order("grow", "switch", patiently);
  const home = await shards.direct("s1");
  const shadow = await firstValue(
    home,
    "select shadow from quorate.held where relation = 'orders'::regclass",
  );
  await home.query(`insert into ${shadow} (tenant, id) select tenant, -1 from ${shadow} limit 1`);
  await t.rejects(bench.order("grow", "compare"), /differ/);
  await t.rejects(migrate(), { code: "55006", message: /found differences/ });
  t.equal(await outcomeOf("vacuum full orders"), "55006");
  t.same(await moves(), [1, 1]);
  await home.query(`delete from ${shadow} where id = -1`);
  await bench.order("grow", "compare");
  await t.resolves(migrate());
  await bench.until("grow", "to recover", ({ problem }) => problem === null);
  await bench.order("grow", "reverse", patiently);
  await bench.order("grow", "cancel");
});

/** Gives the side that doesn't serve a row of its own, which a comparison finds. Returns a function that counts it. */
async function addOnlyCopy(t: Test): Promise<() => Promise<unknown>> {
  const home = await shards.direct("s1");
  const shadow = await firstValue(
    home,
    "select shadow from quorate.held where relation = 'orders'::regclass",
  );
  await home.query(`insert into ${shadow} (tenant, id) select tenant, -1 from ${shadow} limit 1`);
  await t.rejects(bench.order("grow", "compare"), /differ/);
  return () => firstValue(home, `select count(*)::int from ${shadow} where id = -1`);
}

async function loseStreams() {
  bench.kill();
  const sql =
    "select count(pg_drop_replication_slot(slot_name)) from pg_replication_slots where slot_type = 'logical'";
  await poll(() => shards.onEach(sql).catch(() => false), { what: "idle slots", timeoutMs: 60_000 });
  // A turn that fails because of a changed table forgets the verdict like this.
  await bench.client.query(
    "update quorate.workflow_records set problem = null, copied_again = null, compared = null",
  );
  bench.restart();
  return bench.until(
    "grow",
    "to notice",
    ({ problem, compared }) => /slot/.test(problem) || compared !== null,
  );
}

test("a side that differs is kept after a reverse, too", async (t) => {
  const migrate = () =>
    app.query("begin; alter table orders add lost int").finally(() => app.query("rollback"));
  await start(split);
  await bench.order("grow", "switch", patiently);
  await addOnlyCopy(t);
  await bench.order("grow", "reverse", { ...patiently, uncompared: true });
  await t.rejects(migrate(), { code: "55006", message: /found differences/, hint: /cancel it/ });
  t.match(await loseStreams(), { copied_again: null, problem: /the new side.*cancel the workflow/ });
  await bench.order("grow", "cancel");
  await app.query("delete from orders where id = -1");
});

test("a side that differs is kept if its stream is lost", async (t) => {
  await start(split, false);
  await bench.order("grow", "switch", patiently);
  t.match(await loseStreams(), { compared: "equal", copied_again: { why: /slot/ } }, "control");
  const count = await addOnlyCopy(t);
  t.match(await loseStreams(), {
    copied_again: null,
    problem: /the old side.*complete the workflow with --force/,
  });
  t.equal(await count(), 1);
  await t.rejects(bench.order("grow", "complete"), /found differences/);
  await bench.order("grow", "complete", { force: true });
  await start(merge, false);
  await bench.order("grow", "switch", patiently);
  await bench.order("grow", "complete");
});

test("a migration above READ COMMITTED wins, too", async (t) => {
  await app.query("begin isolation level repeatable read; select from orders");
  await bench.start("grow", "reshard", { database: "app", change: split, givesWay: true });
  await bench.until("grow", "to wait", ({ doing, compared }) => /^waiting/.test(doing) || compared !== null);
  t.equal(await outcomeOf("alter table orders add early int"), "ok", "the reshard hasn't begun");
  await app.query("commit");
  await bench.untilFollowing("grow");

  await app.query("begin isolation level serializable; select from orders");
  bench.restart();
  await bench.order("grow", "compare");
  t.equal(await outcomeOf("alter table orders drop early"), "ok", "the workflow has had another turn");
  await app.query("commit");
  await checkEnd(t, "cancelled");
});

test("after the switch a migration completes it, even while the runner is away", async (t) => {
  await start(split);
  await bench.order("grow", "switch", patiently);
  bench.kill();
  await app.query("alter table orders drop note");
  bench.restart();
  await checkEnd(t, "complete");
  t.same(await shards.onEach("select low::float8 from quorate.shard"), [0, 2 ** 30]);
});

test("a transaction whose snapshot is older than a manual reshard can't add a table that it would miss", async (t) => {
  // After a workflow no descriptions are stored, whose removal would be a conflict by itself.
  await start(merge);
  await bench.order("grow", "cancel");
  await app.query("set quorate.snapshot = always");
  await app.query("begin isolation level repeatable read; select from orders");
  await start(merge, false);
  const outcome = await outcomeOf("set local quorate.shard_by = tenant; create table missed (tenant int)");
  await app.query("commit");
  await app.query("reset quorate.snapshot");
  t.equal(outcome, "40001");
  await bench.order("grow", "cancel");
});

test("a lock, and the first row that needs a far foreign key, don't wait for a long comparison", async (t) => {
  await app.query(`create table replies (tenant int not null, note int);
    select quorate.shard_table('replies', 'tenant'); alter table replies add foreign key (note) references notes`);
  await app.query("insert into notes select n, n from generate_series(1, 20) n");
  await start(merge);
  for (const sql of ["lock notes nowait", "insert into replies select 4, generate_series(1, 20)"]) {
    const comparing = (await shards.direct("s2")).on("error", () => undefined);
    await comparing.query("set application_name = 'quorate materializer'; begin; select from notes");
    t.equal(await outcomeOf(`begin; ${sql}`), "ok", sql);
    await app.query("commit");
    await comparing.end();
  }
  await bench.until("grow", "to recover", ({ problem }) => problem === null);
  await bench.order("grow", "switch", patiently);
  await bench.order("grow", "reverse", patiently);
  t.equal(await firstValue(app, "select count(*)::int from replies join notes on id = note"), 20);
  t.equal(await outcomeOf("delete from notes where id = 1"), "23503");
  await bench.order("grow", "cancel");
});

test("a migration ends the session that adds a shard, instead of waiting for it", async (t) => {
  const adding = (await shards.direct("s1")).on("error", () => undefined);
  await adding.query(`begin; ${giveWaySql}; select quorate.add_shard('s3', '3')`);
  t.equal(await outcomeOf("set local lock_timeout = '5s'; alter table orders add late int"), "ok");
  await t.rejects(adding.query("commit"));
});

test("a migration keeps its earlier work if the shards change before its first definition", async (t) => {
  await app.query("begin; insert into versions values (2)");
  await shards.onEach("select quorate.raise_alike_version(), quorate.announce_map()");
  t.equal(await outcomeOf("alter table orders add later int"), "ok");
  await app.query("commit");
  t.equal(await firstValue(app, "select max(version) from versions"), 2);
});
