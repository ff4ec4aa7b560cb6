// needs: postgres
/** Materialised tables in a database without shards: what is refused, who may do what, and what happens after faults. */
import { major, since18 } from "@quorate/lab/version.ts";
import tap, { test } from "tap";
import { begin, nameOf, openBench, sessionAs, untilEqual, type Wish } from "./lib/materialized.ts";
import { firstValue } from "./lib/shards.ts";
import { ownServer, startLeader } from "./lib/workbench.ts";

const leader = await startLeader(tap);
const bench = await openBench(tap, leader, (_, database) => ownServer(leader, database));
await bench.client.query("create role keeper login; create role stranger login");
await bench.client.query("drop database if exists app");
await bench.client.query("create database app owner keeper");
const sessionOf = (user: string) => sessionAs(tap, leader, user);
const [admin, keeper, stranger] = [
  await sessionOf("postgres"),
  await sessionOf("keeper"),
  await sessionOf("stranger"),
];
await admin.query("alter default privileges grant all on tables to stranger");
await keeper.query(`
  create type mood as enum ('sad', 'glad');
  create function no_mood(text) returns mood return null::mood; create cast (text as mood) with function no_mood;
  create function nor_mood(bpchar) returns mood return null::mood; create cast (bpchar as mood) with function nor_mood;
  create domain small as int check (value < 1000);
  create function own(int) returns int immutable return $1;
  create table facts (id int primary key, m mood, n small, x numeric, f float8, at timestamptz, j json, spare int,
    twice int generated always as (2 * n) stored);
  insert into facts values (1, 'sad', 1, 1, 0.1, now(), '{}'), (2, null, null, null, null, null, null), (3, 'glad', 5, 2, 1, now(), '[1]');
  create table secret (id int); alter table secret enable row level security;
  create table parts (id int not null, k int) partition by range (id);
  create table part1 partition of parts for values from (0) to (10);
  create table part2 (k int, id int not null); create unique index two on part2 (id); alter table part2 replica identity using index two;
  alter table parts attach partition part2 for values from (10) to (20);
  insert into parts select n, n % 3 from generate_series(0, 19) n`);

const sums: Wish = {
  table: "sums",
  query: `select m, count(*) as rows, count(j), sum(${major >= 18 ? "twice" : "2 * n"}) as n, sum(x) as x from facts group by m`,
};
const copy: Wish = {
  table: "copy",
  query: "select j, f, 10 / n as tenth from facts where m is distinct from 'glad'",
};
const byPart: Wish = { table: "by_k", query: "select k, sum(id) from parts group by k" };
const leftSql = `select array[(select count(*) from pg_replication_slots), (select count(*) from pg_publication), (select count(*) from pg_trigger
  where not tgisinternal), (select count(*) from pg_extension where extname = 'quorate_materialized')]::text`;

test("what can't be kept exact is refused", async (t) => {
  await admin.query("begin; create schema quorate authorization keeper");
  await t.rejects(
    admin.query("create extension quorate_materialized cascade"),
    /no superuser may create objects/,
  );
  await admin.query("rollback; begin; create extension quorate_materialized cascade; savepoint s");
  for (const [query, refusal, table = "t", key] of [
    ["select 1 from facts; drop table facts", /anything but one SELECT/],
    ["select 1 from facts, parts", /one table after FROM/],
    ["select id from facts order by 1", /ORDER BY/],
    ["select id from facts where id in (select id from parts)", /a subquery/],
    ["select id from facts where at > now()", /now\(\)/],
    ["select at::date from facts", /date\(\)/],
    ["select current_user from facts", /depends on the time or on settings/],
    ["select own(id) from facts", /own\(\)/],
    ["select id::small from facts", /cast to a domain/],
    ["select ctid from facts", /system column/],
    ["select count(*) from facts", /without GROUP BY/],
    ["select count(*) from facts group by m", /not among its columns/],
    ["select m, count(*) + 1 from facts group by m", /no group, count/],
    ["select m, max(n) from facts group by m", /max\(\)/],
    ["select m, count(distinct n) from facts group by m", /DISTINCT/],
    ["select m from facts group by m having count(*) > 1", /HAVING/],
    ["select m, sum(f) from facts group by m", /sum of double precision/],
    ["select x from facts group by x", /cannot be a group/],
    ["select m, count(*), count(n) from facts group by m", /several columns "count"/],
    ["select id as quorate_hash from facts", /reserved/],
    ["select id::regclass as r from facts", /after a renaming/],
    ...(major >= 18 ? [] : [["select twice from facts", /does not publish such columns/] as const]),
    ["select id from secret", /row security/],
    ["select rolname from pg_catalog.pg_authid", /no ordinary or partitioned table/],
    ["select id from facts", /exists already/, "parts"],
    ["select id from facts", /cannot be the name/, "quorate.t"],
    ["select id from facts", /has no shards/, "t", "id"],
  ] as const) {
    await t.rejects(
      admin.query("select quorate.plan_materialized($1, $2, $3, null)", [table, query, key]),
      refusal,
      query,
    );
    await admin.query("rollback to s");
  }
  await admin.query("rollback");
  await begin(bench, { table: "t", query: "select max(id) from facts" });
  await bench.until("materialize-t", "to be refused", ({ problem }) => /without GROUP BY/.test(problem));
  await bench.order("materialize-t", "cancel");
  t.equal(await firstValue(admin, leftSql), "{0,0,0,0}");
});

test("nulls, empty groups, NaN, twins and partitions", async (t) => {
  await begin(bench, sums, copy);
  await bench.untilFollowing(nameOf(sums));
  await bench.untilFollowing(nameOf(copy));
  // A transaction with a snapshot and without an id holds up no slot.
  const early = await sessionOf("keeper");
  await early.query("begin isolation level repeatable read; select");
  await begin(bench, byPart);
  for (const wish of [sums, copy, byPart]) {
    t.equal((await bench.untilFollowing(nameOf(wish)))["compared"], "equal");
  }
  await t.rejects(
    early.query("alter table part1 replica identity nothing"),
    { code: "40001" },
    "an old snapshot gets past no guard",
  );
  await early.query("rollback");
  for (const change of [
    "insert into facts (id, x) values (4, 'NaN'), (5, null), (6, null)",
    "update facts set x = 'Infinity' where id = 4",
    "update facts set x = '-Infinity' where id = 5",
    "delete from facts where id = 4",
    "update facts set x = null, n = 2 where id = 5",
    "update facts set m = 'sad' where m = 'glad'",
    "insert into facts (id, m, x) values (20, 'sad', 0.50), (21, 'sad', 1e-40), (22, 'sad', -0.500)",
    "delete from facts where id = 21",
    "update facts set x = -0.5 where id = 22",
    "delete from facts where id >= 20",
    "update facts set n = null, x = null",
    "update parts set id = id - 10, k = null where id > 15",
    "delete from parts where k = 1",
  ]) {
    await keeper.query(change);
    for (const wish of [sums, copy, byPart]) {
      await untilEqual(keeper, wish);
    }
  }
  await t.rejects(bench.order(nameOf(sums), "switch"), /has no sides/);
});

test("nobody writes it, and only the source's owner reads it", async (t) => {
  await t.rejects(stranger.query("table sums"), { code: "42501" });
  await keeper.query("set quorate_stream.applying = on");
  for (const session of [keeper, admin]) {
    for (const sql of [
      "delete from sums",
      "update copy set f = 1",
      "insert into copy default values",
      "truncate sums",
    ]) {
      await t.rejects(session.query(sql), /cannot write the materialised table/, sql);
    }
  }
  await keeper.query(`
    create function spy(float8) returns int immutable language plpgsql
      as $$ begin assert current_user = 'keeper'; return 1; end $$;
    create index on copy (spy(f)); grant select on sums to stranger; insert into facts (id, f) values (7, 7)`);
  await untilEqual(keeper, copy);
  await t.resolves(stranger.query("table sums"));
});

test("a change of definitions works, or is refused", async (t) => {
  for (const sql of [
    "truncate facts",
    "truncate part1",
    "drop table facts cascade",
    "drop table sums cascade",
    "alter table facts rename to other",
    "alter table facts rename x to y",
    "alter table facts drop x cascade",
    "alter table facts replica identity default",
    "alter table facts enable row level security",
    "alter table facts disable trigger user",
    ...since18(
      "alter table facts alter twice set expression as (3 * n)",
      "alter table facts add virtual int generated always as (1)",
    ),
    "alter type mood rename value 'sad' to 'blue'",
    "alter table parts detach partition part1",
    "create table part3 partition of parts default",
    "alter table sums disable trigger user",
    "alter table sums alter rows set not null",
    "alter table sums add check (rows < 100)",
    "alter table sums alter n set expression as (0)",
    "create table child () inherits (copy)",
  ]) {
    await t.rejects(keeper.query(sql), { code: "55006" }, sql);
  }
  await t.rejects(admin.query("alter table facts owner to stranger"), { code: "55006" });
  for (const sql of ["alter table facts alter x type int", "alter table copy alter f type float8 using 0"]) {
    await t.rejects(keeper.query(sql), /used by a view/, sql);
  }
  await t.rejects(keeper.query("create unique index concurrently half on sums (m)"), { code: "55006" });
  await t.resolves(stranger.query("create temp table mine ()"), "what is left of it stops nobody else");
  await keeper.query("drop index half");
  await keeper.query("alter type mood add value 'calm'");
  await keeper.query(
    "alter table facts add note text default 'x', drop spare; update facts set m = 'calm' where id = 1",
  );
  await untilEqual(keeper, sums);
  await untilEqual(keeper, copy);
});

test("a row for which the query fails is a problem, with an age, until it is mended", async (t) => {
  await keeper.query("insert into facts (id, n) values (8, 0)");
  await bench.until(nameOf(copy), "to fail", ({ problem }) => /division by zero/.test(problem));
  await keeper.query("update facts set n = 1 where id = 8");
  await untilEqual(keeper, copy);

  const locker = await sessionOf("keeper");
  await locker.query("begin; lock sums");
  await keeper.query("update facts set n = 3");
  await bench.until(nameOf(sums), "to get old", ({ lag_seconds }) => lag_seconds >= 2);
  bench.restart();
  t.ok(
    (await bench.until(nameOf(sums), "to have an age", () => true))["lag_seconds"] >= 2,
    "a new turn keeps the age",
  );
  await locker.query("commit");
  await bench.until(nameOf(sums), "to be up to date", ({ lag_seconds }) => lag_seconds === 0);
  await untilEqual(keeper, sums);
});

test("a comparison finds a wrong sum, and a restored cluster, which has no slots, copies again", async (t) => {
  await bench.order(nameOf(sums), "compare");
  await admin.query(
    "begin; set local quorate_stream.applying = on; update sums set quorate_tally[5] = quorate_tally[5] + 0.5 where m = 'calm'; commit",
  );
  await t.rejects(bench.order(nameOf(sums), "compare"), /differ/);
  t.match((await bench.show(nameOf(sums)))["comparison"].differences, [
    { table: "public.sums", examples: [{ key: "(calm)", is: "different" }] },
  ]);
  bench.kill();
  await admin.query(`do $$ begin
    while exists (select from pg_replication_slots where active) loop perform pg_sleep(0.05); end loop;
    perform pg_drop_replication_slot(slot_name) from pg_replication_slots; end $$`);
  await bench.client.query("update quorate.workflow_records set identifier = 1");
  await keeper.query("delete from facts where id = 2");
  bench.restart();
  await bench.until(nameOf(sums), "to be copied again", ({ compared }) => compared === "equal");
  await untilEqual(keeper, sums);
});

test("cancel gives the source back as it was", async (t) => {
  const identitiesSql =
    "select string_agg(relreplident::text, '' order by relname) from pg_class where relname in ('facts', 'part1', 'part2')";
  await bench.order(nameOf(sums), "cancel");
  t.equal(await firstValue(admin, identitiesSql), "fff", "another one needs it");
  await bench.order(nameOf(copy), "cancel");
  await bench.order(nameOf(byPart), "cancel");
  t.equal(await firstValue(admin, identitiesSql), "ddi");
  t.equal(await firstValue(admin, leftSql), "{0,0,0,0}");
  await t.resolves(keeper.query("truncate facts; create table sums (); alter table facts rename to other"));
});
