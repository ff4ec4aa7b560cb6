// needs: postgres
/** What users can do to a move, and tables of unusual kinds. The mover is called by hand. */

import { codeOf } from "@quorate/common";
import { needs18 } from "@quorate/lab/version.ts";
import tap, { test } from "tap";
import { workflowByHand } from "./lib/by-hand.ts";
import { firstValue, startLogicalShards } from "./lib/shards.ts";

const shards = await startLogicalShards(tap, 2);
const [app, home] = [await shards.client(), await shards.direct("s1")];
const outcome = (work: Promise<unknown>): Promise<string | undefined> => work.then(() => "done", codeOf);

const moveOf = (tables: object) => workflowByHand(shards, "move", { database: "app", tables });
const widening = (table: string) =>
  workflowByHand(shards, "alter", { database: "app", table, changes: ["alter id type bigint"] });
const shadowOf = (table: string) =>
  firstValue(home, `select shadow from quorate.held where relation = '${table}'::regclass`);

test("wider columns run nothing of a table's owner as a superuser", async (t) => {
  // PostgreSQL checks the elements of such a literal while it parses the constraint or the index again.
  await app.query(`
    create domain witness as int check (current_user = 'app');
    create table bait (id int primary key check (id <> all ('{0}'::witness[])));
    create index on bait (id) where id <> all ('{1}'::witness[])`);
  const move = widening("bait");
  await move.start();
  await move.switch();
  await move.end();
  t.equal(await firstValue(app, "insert into bait values (5000000000) returning id"), "5000000000");

  await app.query(`create role other; grant other to app; grant create on schema public to other;
    create table mixed (id int, part int) partition by list (part);
    create table mixed_all partition of mixed default; alter table mixed_all owner to other`);
  await t.rejects(widening("mixed").start(), {
    code: "move_refused",
    message: /mixed_all has another owner/,
  });
});

test("a function that a superuser's session runs for a table's owner decides no transaction", async (t) => {
  const decide = "select quorate.decide(md5(random()::text), 1, null)";
  await app.query(`
    create function forge() returns void language sql as $$ ${decide} $$;
    create function harmless(id int) returns int immutable language plpgsql
      as $$ begin if session_user <> 'app' then perform public.forge(); end if; return id; end $$;
    create table forger (id int primary key); create index on forger (harmless(id))`);
  await app.query("insert into forger values (1)");
  const move = moveOf({ forger: { reference: true, despite: ["harmless"] } });
  await t.rejects(move.start(), /only its own gateway/);
  await move.end();
  await t.rejects(home.query("analyze forger"), /only its own gateway/);
  t.equal(await outcome(home.query(`begin; ${decide}; rollback`)), "done", "control: the superuser may");
});

test("names and values keep their meaning while a table is held", async (t) => {
  await app.query(`
    create type mood as enum ('sad', 'glad'); create type moods as range (subtype = mood); create type unused as enum ('a');
    create domain amount as int; create type pair as (a int, b moods_multirange); create domain pairs as pair[];
    create schema live; create table live.diary (id int primary key, entry pairs, cost amount)`);
  const move = moveOf({ "live.diary": { key: "id" } });
  await move.start();
  const refused = [
    "alter schema live rename to former",
    "alter type mood rename value 'sad' to 'blue'",
    "alter domain amount add check (value > 0)",
    "alter type pair drop attribute a, add attribute c int",
  ];
  for (const sql of refused) {
    t.equal(await outcome(app.query(sql)), "55006", sql);
  }
  for (const sql of [
    "alter type mood add value 'calm' before 'glad'",
    "alter type unused rename value 'a' to 'b'",
    "alter type pair rename attribute b to later",
  ]) {
    t.equal(await outcome(app.query(sql)), "done", `control: ${sql}`);
  }
  t.equal(await outcome(app.query("alter type mood rename value 'calm' to 'cool'")), "55006", "a new label");
  await move.end();
  for (const sql of refused) {
    t.equal(await outcome(app.query(sql)), "done", `afterwards: ${sql}`);
  }
});

test("logical replication on one shard doesn't follow a table", async (t) => {
  await app.query("create table fed (id int primary key)");
  const subscribe = `create subscription feed connection 'dbname=nowhere' publication feed with (connect = false, slot_name = none);
    insert into pg_subscription_rel select oid, 'fed'::regclass, 'r' from pg_subscription`;
  const away = { fed: { to: "s2" } };
  await home.query(subscribe);
  await t.rejects(moveOf(away).start(), { code: "move_refused", message: /subscription "feed"/ });
  await home.query("drop subscription feed");

  const move = moveOf(away);
  await move.start();
  await home.query(subscribe);
  await t.rejects(move.switch(), /cannot move public.fed.*"feed"/);
  await home.query("drop subscription feed");
  await move.begin();
  await app.query("create publication news for table fed");
  await home.query("select pg_create_logical_replication_slot('alone', 'pgoutput')");
  await t.rejects(move.switch(), /cannot move public.fed.*"news".*"alone"/);
  await move.begin();
  await home.query("select pg_drop_replication_slot('alone')");
  await move.switch();
  await move.end();
  await t.rejects(widening("fed").start(), /publication "news"/);
  await app.query("drop publication news");
});

test("row security hides the statistics of a shadow, too", async (t) => {
  await app.query("create table secrets (id int primary key, word text); create role auditor login");
  await app.query("insert into secrets select n, 'secret' from generate_series(1, 20) n");
  await app.query("alter table secrets enable row level security, force row level security");
  await home.query("grant pg_read_all_data to auditor");
  const move = moveOf({ secrets: { key: "id" } });
  await move.start();
  const words = "select count(*) from pg_stats where attname = 'word' and schemaname = 'quorate'";
  t.equal(await firstValue(home, words), "1", "control");
  for (const user of ["auditor", "app"]) {
    t.equal(await firstValue(await shards.direct("s1", user), words), "0", user);
  }
  const shadow = await shadowOf("secrets");
  await home.query("begin; set local quorate.act_as = app");
  t.not((await home.query(`delete from ${shadow}`)).rowCount, 0, "a stream still writes it");
  await home.query("rollback");
  await move.end();
});

test("nobody keeps a move from ending with a view on its shadow", async (t) => {
  await app.query("create table watched (id int primary key)");
  const move = moveOf({ watched: { key: "id" } });
  await move.start();
  const shadow = await shadowOf("watched");
  await app.query(`create view spy as select from ${shadow}`);
  await (await shards.direct("s1", "app")).query(`create temp table spy (one ${shadow})`);
  await move.end();
  t.equal(await outcome(app.query("drop table watched")), "done");
});

test("tables that inherit, or that have copied the constraint of a sharded one", async (t) => {
  await app.query(`
    create table model (id int not null, other int not null); select quorate.shard_table('model', 'id');
    create table twin (like model including all);
    create table parted (like model including all) partition by list (id); create table part partition of parted default;
    create table mother (id int not null, other int not null);
    create table child () inherits (mother); create table grandchild () inherits (child, mother)`);
  for (const table of ["twin", "parted", "mother", "grandchild"]) {
    await app.query(`insert into ${table} select n, -n from generate_series(1, 10) n`);
  }
  for (const key of ["other", "id"]) {
    const move = moveOf({ twin: { key }, parted: { key }, mother: { key } });
    await move.start();
    for (const _ of ["switch", "reverse", "switch"]) {
      await move.switch();
      await move.copy();
      await app.query("create table probe (); drop table probe"); // checks the constraints, and that the shards agree
    }
    await move.end();
    t.equal(
      await firstValue(
        app,
        "select count(*) from (table twin union all table parted union all table mother)",
      ),
      "40",
    );
  }
});

test("a key WITHOUT OVERLAPS needs REPLICA IDENTITY FULL", needs18, async (t) => {
  await app.query(
    "create table stays (room int4range, days daterange, primary key (room, days without overlaps))",
  );
  const insert = "insert into stays values ('[1,2)', '[2026-01-01,2026-02-01)')";
  await app.query(insert);
  await t.rejects(moveOf({ stays: { to: "s2" } }).start(), /WITHOUT OVERLAPS.*REPLICA IDENTITY FULL/);
  await app.query("alter table stays replica identity full");
  const move = moveOf({ stays: { to: "s2" } });
  await move.start();
  await move.switch();
  await move.end();
  t.equal(await outcome(app.query(insert)), "23P01");
});

test("a switch waits for a transaction that has only made a temporary table", async (t) => {
  await app.query("create table wanted (id int primary key)");
  const move = moveOf({ wanted: { key: "id" } });
  await move.start();
  for (const first of ["create temp table scratch (id int) on commit drop", "notify somebody"]) {
    const client = await shards.client();
    await client.query("begin");
    await client.query(first);
    t.equal(await firstValue(home, "select count(*) from quorate.entered()"), "1", first);
    await client.query("table wanted; commit");
  }
  await move.end();
});

test("a superuser's default privileges don't reach the ledger", async (t) => {
  await app.query("create table counted (id int primary key)");
  const defaults = (change: string) =>
    home.query(`select quorate.unguarded('alter default privileges ${change} app')`);
  await defaults("grant all on tables to");
  const move = moveOf({ counted: { key: "id" } });
  await move.start();
  await defaults("revoke all on tables from");
  const open =
    "select bool_or(has_table_privilege('app', oid, 'trigger')) from pg_class where relname ^@ 'ledger_' and relkind = 'r'";
  t.equal(await firstValue(home, open), false);
  await move.end();
});
