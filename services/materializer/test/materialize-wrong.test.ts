// needs: postgres
/** Ways in which a materialised table once gave wrong answers, let somebody in, or stood still. */
import { exec } from "node:child_process";
import { promisify } from "node:util";
import { poll } from "@quorate/common";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import { since18 } from "@quorate/lab/version.ts";
import type { Step } from "@quorate/sharding/workflow.ts";
import tap, { type Test, test } from "tap";
import { begin, nameOf, openBench, sessionAs, untilEqual, type Wish } from "./lib/materialized.ts";
import { firstValue } from "./lib/shards.ts";
import { ownServer, startLeader } from "./lib/workbench.ts";

const leader = await startLeader(tap);
let beforeStep = async (_: Step): Promise<void> => {};
const bench = await openBench(tap, leader, (_, database) => ownServer(leader, database), {
  limits: { chunkBytes: 100_000, snapshotMs: 120_000, sessions: 2 },
  beforeStep: (step) => beforeStep(step),
});
await bench.client.query("create role keeper login");
await bench.client.query("drop database if exists app");
await bench.client.query("create database app owner keeper");
const [admin, keeper] = [await sessionAs(tap, leader, "postgres"), await sessionAs(tap, leader, "keeper")];
await admin.query("alter default privileges grant all on tables to keeper");
const incomplete = { code: "55000", message: /is incomplete/ };

async function follow(t: Test, wish: Wish): Promise<void> {
  await begin(bench, wish);
  t.equal((await bench.untilFollowing(nameOf(wish)))["compared"], "equal");
}

test("a reader gets all rows, or an error", async (t) => {
  const wish = { table: "tenths", query: "select 10 / n as tenth, count(*) from numbers group by 1" };
  await keeper.query("create table numbers (n int); insert into numbers values (1), (2), (2)");
  const [reached, goesOn] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  beforeStep = async ({ kind }) => {
    if (kind === "copy") {
      reached.resolve();
      await goesOn.promise;
    }
  };
  await begin(bench, wish);
  await reached.promise;
  await keeper.query("create view above as table tenths; prepare counted as select count(*) from tenths");
  await keeper.query("set quorate_stream.applying = on");
  for (const sql of ["table tenths", "table above", "execute counted", "copy tenths to stdout"]) {
    await t.rejects(keeper.query(sql), incomplete, sql);
  }
  await t.rejects(admin.query("table tenths"), incomplete, "also a superuser");
  const early = await sessionAs(t, leader, "keeper");
  await early.query("begin isolation level repeatable read; select");
  goesOn.resolve();
  await untilEqual(keeper, wish);
  await t.rejects(early.query("table tenths"), incomplete, "a snapshot from before the copy");
  await early.query("rollback; begin isolation level repeatable read; select");

  t.equal(await firstValue(keeper, "execute counted"), "2");
  await keeper.query("insert into numbers values (0)");
  await bench.until(nameOf(wish), "to copy again", ({ state }) => state === "copying");
  await t.rejects(keeper.query("execute counted"), incomplete, "while the query fails for a row");
  t.equal(
    await firstValue(early, "select count(*) from tenths"),
    "2",
    "a snapshot from before it was emptied",
  );
  await early.query("rollback");
  await keeper.query("delete from numbers where n = 0");
  await untilEqual(keeper, wish);

  await bench.client.query("select quorate.order_workflow($1, 'cancel', '{}')", [nameOf(wish)]);
  await bench.until(nameOf(wish), "to wait for the view", ({ problem }) => /cannot drop/.test(problem));
  await t.rejects(keeper.query("table above"), incomplete, "nothing follows the source any more");
  await keeper.query("drop view above");
});

test("no definition changes values behind the stream's back", async (t) => {
  await keeper.query(`
    create function tax(int) returns int immutable return $1;
    create table sales (id int primary key, k int, net int, tax int generated always as (tax(net)) stored);
    insert into sales values (1, 1, 10);
    create table log (day int) partition by list (day);
    create table log1 partition of log for values in (1, 2) partition by list (day);
    create table log11 partition of log1 for values in (1); insert into log values (1)`);
  const [summed = "net"] = since18("tax"); // PostgreSQL 17 doesn't publish generated columns
  const taxes = { table: "taxes", query: `select k, sum(${summed}) from sales group by k` };
  const days = { table: "days", query: "select day, count(*) from log group by day" };
  await follow(t, taxes);
  await follow(t, days);
  await keeper.query("create or replace function tax(int) returns int immutable return 2 * $1");
  for (const sql of [
    ...since18("alter table sales alter tax set expression as (tax(net))"),
    // A copy would take other rows for those that it has.
    "alter table sales alter id type int using -id",
    "alter table log1 detach partition log11 concurrently",
    "alter table log detach partition log1 concurrently",
  ]) {
    await t.rejects(keeper.query(sql), { code: "55006" }, sql);
  }
  await keeper.query("reindex table concurrently sales");
  await keeper.query("vacuum full sales");
  await keeper.query("alter table sales add more float8 default random()");
  for (const { table, query } of [taxes, days]) {
    const sums = (rows: string) => firstValue(keeper, `select sum(n) from (${rows}) r (k, n)`);
    t.equal(await sums(`table ${table}`), await sums(query), table);
  }
});

test("a row for which the query exceeds a limit doesn't stop it for ever", async (t) => {
  const wish = { table: "bars", query: "select length(repeat('xx', n)) from sizes" };
  await keeper.query("create table sizes (n int, pad text)");
  await follow(t, wish);
  await keeper.query("insert into sizes values (1000000000)");
  await bench.until(nameOf(wish), "to fail", ({ problem }) => /too large/.test(problem));
  // More than a stream holds, so the mending doesn't come together with that row.
  await keeper.query("insert into sizes select 0, repeat('x', 1000) from generate_series(1, 5000)");
  await keeper.query("update sizes set n = 1 where n > 0");
  await untilEqual(keeper, wish);
});

test("a transaction that locks both tables during the copy ends", async (t) => {
  const wish = { table: "wide_copy", query: "select id, pad from wide" };
  await keeper.query(`create table wide (id int primary key, pad text);
    insert into wide select n, repeat('x', 500) from generate_series(1, 2000) n; analyze wide`);
  const migration = await sessionAs(t, leader, "keeper");
  beforeStep = async ({ kind }) => {
    if (kind === "copy" && (await firstValue(migration, "select to_regclass('wide_copy')")) !== null) {
      beforeStep = async () => {};
      // As CREATE INDEX does. It takes no transaction id, for which the snapshot would wait.
      await migration.query("begin; lock wide_copy in share mode");
    }
  };
  await begin(bench, wish);
  const waitsSql =
    "select count(*) > 0 from pg_locks where relation = to_regclass('wide_copy') and not granted";
  await poll(() => firstValue(admin, waitsSql), { what: "the copy to wait", timeoutMs: 60_000 });
  await t.resolves(migration.query("set local lock_timeout = '20s'; alter table wide add more int"));
  await migration.query("commit");
  await untilEqual(keeper, wish);
});

test("default privileges let nobody in", async (t) => {
  await bench.client.query(
    "begin; alter default privileges grant all on tables to keeper; drop extension quorate_workflows; create extension quorate_workflows",
  );
  const mayAdd = "select has_table_privilege('keeper', 'quorate.workflow_records', 'trigger')";
  t.equal(await firstValue(bench.client, mayAdd), false);
  await bench.client.query("rollback");
  for (const table of ["materialized", "materialized_count"]) {
    const sql = `create trigger mine before update on quorate.${table} execute function suppress_redundant_updates_trigger()`;
    await t.rejects(keeper.query(sql), { code: "42501" }, table);
  }
});

test("temporary tables aren't checked, unless they inherit", async (t) => {
  const checks =
    "select count(*) from pg_locks where pid = pg_backend_pid() and relation = 'quorate.materialized'::regclass";
  await keeper.query(`begin; create temp table one (id serial primary key, note text default '' check (note <> 'x'));
    create temp table two as table one; create index on two (id); drop table one, two`);
  t.equal(await firstValue(keeper, checks), "0");
  await keeper.query("create table three ()");
  t.equal(await firstValue(keeper, checks), "1", "others are");
  await keeper.query("rollback");
  for (const sql of ["create temp table child () inherits (sales)", "drop table log11"]) {
    await t.rejects(keeper.query(sql), { code: "55006" }, sql);
  }
});

test("a dump can be restored, and has ordinary tables", async (t) => {
  await admin.query("create database restored owner keeper");
  const script = "pg_dump --no-publications app | psql --no-psqlrc --set ON_ERROR_STOP=1 restored";
  const PATH = `${await binDirectory()}:${process.env["PATH"]}`;
  await promisify(exec)(script, { env: { PATH, PGHOST: leader.socketDirectory, PGUSER: "postgres" } });
  const session = await sessionAs(t, leader, "keeper", "restored");
  t.equal(await firstValue(session, "select sum from taxes"), "10");
  await t.resolves(session.query("truncate sales, taxes"));
  await t.resolves(session.query("begin isolation level repeatable read; create table mine (); commit"));
});

test("constants mean what they mean to the application; a copy of the database has no stale table", async (t) => {
  await admin.query("create database zoned");
  await admin.query(
    "alter database zoned set timezone = 'Asia/Tokyo'; alter database zoned set datestyle = 'SQL, DMY'",
  );
  const zoned = await sessionAs(t, leader, "postgres", "zoned");
  await zoned.query(`create table events (at timestamptz primary key);
    insert into events values ('2027-04-02 14:00+00'), ('2027-04-02 16:00+00')`);
  const query = "select at from events where at >= '03/04/2027'";
  await bench.client.query("select quorate.materialize('zoned', 'late', $1)", [query]);
  bench.restart();
  await bench.untilFollowing("materialize-late");
  t.equal(await firstValue(zoned, "select string_agg(at::text, ' ') from late"), "2027-04-02 16:00:00+00");
  bench.kill();
  await zoned.end();
  await poll(() => admin.query("create database copied template zoned").catch(() => false), {
    what: "the copy",
    timeoutMs: 60_000,
  });
  const copied = await sessionAs(t, leader, "postgres", "copied");
  await t.rejects(copied.query("table late"), { code: "55000", message: /only in database "zoned"/ });
});
