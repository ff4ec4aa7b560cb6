// needs: postgres
/** A switch must not undo what was changed beside the streams, and must accept what was changed on both sides. */
import { chmod, mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import type { Step } from "@quorate/sharding/workflow.ts";
import tap, { test } from "tap";
import { longTest, rowsOf, startImports } from "./lib/imports.ts";
import { sessionOf } from "./lib/shop.ts";
import { ownServer } from "./lib/workbench.ts";

const { old, leader, importing } = await startImports(tap);

const fee = (rate: number): string =>
  `create or replace function fee(x numeric, rate numeric default ${rate}) returns numeric language plpgsql as 'begin return x * rate; end'`;
/** A restore puts its condition into other words. */
const view = (more: number): string =>
  `create or replace view v as select sum(net) + ${more} s from p where state in ('a', 'b')`;
const asOwner = (sql: string): string => `set role shopkeeper; ${sql}; reset role`;

test("every kind of definition is compared", async (t) => {
  const schema = `${fee(0.02)};
    create table p (id int primary key, net numeric not null, state varchar(5) default 'a' check (state in ('a', 'b')));
    insert into p values (1, 100), (2, 200); ${view(0)}; create view vc as select * from p where net > 0;
    create function twice(int) returns int return 2 * $1;
    create aggregate total (int) (sfunc = int4pl, stype = int, initcond = 0);
    create text search configuration words (copy = english)`;
  const { there, here, order, own } = await importing(t, "drifting", schema);
  const obstacle = async (): Promise<string | undefined> => (await order("compare"))["comparison"].obstacle;
  const changes =
    asOwner(`${fee(0.03)}; alter view vc set (check_option = local); alter function twice strict;
    create or replace aggregate total (int) (sfunc = int4pl, stype = int, initcond = 1);
    alter text search configuration words drop mapping for email;
    create operator ! (rightarg = int, function = twice); alter default privileges grant select on tables to web`);
  await there.query(changes);
  await t.rejects(
    order("switch"),
    /aggregate .*default acl .*function public.fee.*function public.twice.*operator .*configuration public.words .*view public.vc differs/,
  );
  const both = asOwner(`${view(1)}; alter table p add check (id > 0); alter table p rename net to amount`);
  await here.query(`${changes}; ${both}`);
  await there.query(both);
  t.equal(await obstacle(), undefined, "the same change in other words");

  const again = (more: number): string => asOwner(view(more).replace("net", "amount"));
  await there.query(again(2));
  await here.query(again(3));
  t.match(await obstacle(), /changed: view public.v differs\. Make .* undo it$/, "two different changes");
  await here.query(again(2));
  await here.query(
    `update ${own}.import set old_definitions = '{"table public.p": "0"}', new_definitions = '{}'`,
  );
  await t.resolves(order("switch"), "also with the record of an earlier release");
  t.same(await rowsOf(here, "(select fee(100), (table v))"), ["(3.00,302)"]);
  t.same(await leader.sql("select datname from pg_database where datname ~ '^quorate_import'"), []);
});

test("what only our side has got or lost during the copy is a difference", async (t) => {
  const schema = `create table t (k int primary key, n int default 1, state varchar(5) check (state in ('a', 'b')));
    grant select on t to web`;
  const beforeStep = async ({ kind }: Step): Promise<void> => {
    if (kind === "index") {
      const early = await sessionOf(await ownServer(leader, "early").address());
      await early.query(
        "alter table t alter n drop default; revoke all on t from web; create index i on t (n)",
      );
      await early.end();
    }
  };
  const { here, order } = await importing(t, "early", schema, { beforeStep });
  await t.rejects(
    order("switch"),
    /: column public.t.n differs, index public.i is only on the new side, rights on public.t differs\. Make/,
  );
  await here.query("alter table t alter n set default 1; grant select on t to web; drop index i");
  await order("compare");
  await t.resolves(order("switch"), "other words are no difference");
});

longTest("the copy may have extensions of its own", async (t) => {
  await leader.sql("create database extended");
  const early = await sessionOf(await ownServer(leader, "extended").address());
  await early.query("create extension seg; revoke execute on function seg_size from public");
  await early.end();
  const { there, here, order } = await importing(
    t,
    "extended",
    "create table t (k int primary key); create extension citext",
  );
  const obstacle = async (): Promise<string | undefined> => (await order("compare"))["comparison"].obstacle;
  t.equal(await obstacle(), undefined);
  await here.query(`create schema "More"; grant usage on schema "More" to web; create extension cube schema "More";
    create view "More".mine as select '1'::seg`);
  t.match(await obstacle(), /changed: view More.mine is only on the new side\. /);
  await here.query(`drop view "More".mine`);
  await there.query("drop extension citext");
  t.match(await obstacle(), /extension citext is only on the new side/, "the old side has dropped it");
  await there.query(asOwner("create extension citext"));
  await order("switch");
  await here.query("create extension hstore");
  await t.rejects(
    order("reverse"),
    /changed: comment on extension hstore [^,]*, extension hstore is only on the new side\. /,
  );
  await here.query("drop extension hstore");
  await t.resolves(order("reverse"));
});

longTest("an extension that can be in only one database, like pg_cron, stops no switch", async (t) => {
  const hasPath = "select count(*) from pg_settings where name = 'extension_control_path'";
  const skip = (await old.sql(hasPath)) === "0" && "needs PostgreSQL 18";
  if (skip) {
    t.pass("an extension of our own", { skip });
    return;
  }
  const directory = await mkdtemp(path.join(tmpdir(), "quorate-extension-"));
  t.teardown(() => rm(directory, { recursive: true }));
  await chmod(directory, 0o755);
  await mkdir(path.join(directory, "extension"));
  await writeFile(
    path.join(directory, "extension/jobs.control"),
    "default_version = '1'\nschema = pg_catalog\n",
  );
  await writeFile(
    path.join(directory, "extension/jobs--1.sql"),
    `do $$ begin if current_database() <> 'timed' then raise 'only in database timed'; end if; end $$;
     create schema jobs; create table jobs.runs (state varchar(5)); grant usage on schema jobs to public`,
  );
  const setPath = `set extension_control_path = '$system:${directory}'`;
  await leader.sql(`alter role postgres ${setPath}`);
  const schema = `create table t (k int primary key, state varchar(5) check (state in ('a', 'b')));
    reset role; ${setPath}; create extension jobs; grant select on jobs.runs to web, importer;
    set role shopkeeper; create view runs as select 1 as n from jobs.runs`;
  const { there, here, bench, order, own } = await importing(t, "timed", schema);
  const obstacle = async (): Promise<string | undefined> => (await order("compare"))["comparison"].obstacle;
  t.equal(await obstacle(), undefined);

  await here.query(`revoke all on jobs.runs from web, importer; create view mine as table jobs.runs;
    update ${own}.import set old_definitions = old_definitions - 'schema'`);
  t.match(
    await obstacle(),
    /changed: rights on jobs.runs differs, view public.mine is only on the new side\. /,
  );
  await here.query("grant select on jobs.runs to web, importer; drop view mine");

  const failed = (condition: string): string =>
    asOwner(`create view failed as select 1 as n from jobs.runs where ${condition}`);
  await there.query(failed("state in ('a', 'b')"));
  await here.query(failed("state::text = any (array['a'::varchar::text, 'b'::varchar::text])"));
  await t.rejects(
    order("switch"),
    /can't make them \(only in database timed\): view public.failed\. .*--uncompared/,
  );
  const { notes } = await bench.order("timed", "switch", { uncompared: true, mostPauseMs: 60_000 });
  t.match(notes.join("\n"), /accepts that these definitions have other words .*: view public.failed\./);
  t.equal(await obstacle(), undefined, "it was accepted");
});

test("settings and roles are compared", async (t) => {
  await old.sql("create role staff; create role anna login in role staff");
  const { there, here, order } = await importing(t, "tuned", "create table t (k int primary key)");
  const changes = `alter database tuned set datestyle = 'German'; alter role web set search_path = other;
    revoke staff from anna; alter role anna nologin; revoke temporary on database tuned from public`;
  await there.query(changes);
  await t.rejects(
    order("switch"),
    /membership of anna in staff is only on the new side, rights on the database differs, role anna differs, setting datestyle of the database differs, setting search_path of web differs\./,
  );
  await here.query(`${changes}; alter database tuned set work_mem = '9MB'`);
  await t.resolves(order("switch"), "the copy may have settings of its own");
});

longTest("a password that has changed on the serving side must be set on the other one", async (t) => {
  await old.sql("create role bert login password 'first'; create role carl login");
  const schema = "create table t (k int primary key); reset role; grant select on pg_authid to importer";
  const { there, here, order } = await importing(t, "secrets", schema);
  const change = "alter role bert password 'second'; alter role carl password 'his first'";
  await there.query(change);
  await t.rejects(order("switch"), /: password of bert differs, password of carl differs\./);
  await here.query(change);
  await t.resolves(order("switch"), "although the salts differ");
  await here.query("alter role bert password null");
  await t.rejects(order("reverse"), /: password of bert differs\./);
});

longTest("a refresh right before the pause stops the switch, and the next one repeats it", async (t) => {
  const schema = "create table t (k int primary key); create materialized view m as select count(*) from t";
  const late = [
    "insert into t values (1); refresh materialized view m",
    "insert into t values (2); commit; begin; refresh materialized view m",
  ];
  const beforeStep = async ({ kind }: Step): Promise<void> => {
    await (kind === "fence" && there.query(late.shift() ?? ""));
  };
  const { there, here, order } = await importing(t, "refreshed", schema, { beforeStep });
  await t.rejects(order("switch"), /refreshed during the switch: public.m\./);
  await t.rejects(order("switch"), /refreshed during the switch: public.m\./, "also before it commits");
  await there.query("commit");
  await order("switch");
  t.same(await rowsOf(here, "m"), ["(2)"]);
});

longTest("an xml value loses its declaration only if that was accepted", async (t) => {
  const declared = `'<?xml version="1.0"?><a/>'`;
  const schema = `create domain page as xml; create type book as (n int, pages page[]);
    create table t (k int primary key, x xml, "B" book, kept xml);
    insert into t values (1, '<a/>', (1, '{<a/>,null}'), '<?xml version="1.1"?><a/>'), (2, null, null, null)`;
  const { there, here, bench, order } = await importing(t, "declared", schema);
  const obstacle = async (): Promise<string | undefined> => (await order("compare"))["comparison"].obstacle;
  t.equal(await obstacle(), undefined, "control");
  await there.query(`insert into t values (3, ${declared}, (1, array[${declared}::page]))`);
  const refusal = /xml values would lose .*: public.t."B", public.t.x\. /;
  t.match(await obstacle(), refusal);
  await t.rejects(order("switch"), refusal);
  const { notes } = await bench.order("declared", "switch", { uncompared: true, mostPauseMs: 60_000 });
  t.match(notes, [refusal]);
  t.same(await rowsOf(here, "(select x::text from t where k = 3)"), ["(<a/>)"]);
});

longTest("--uncompared says all that it leaves behind, not only what was refused", async (t) => {
  const schema = `create table t (k int primary key); create materialized view m as table t;
    create unlogged table big (b char(1000)); insert into big select '' from generate_series(1, 17000);
    reset role; create extension seg; create table config (n int); grant select on config to importer;
    alter extension seg add table config`;
  const late = ["refresh materialized view m"];
  const beforeStep = async ({ kind }: Step): Promise<void> => {
    await (kind === "fence" && there.query(late.shift() ?? ""));
  };
  const { there, here, bench, order, own } = await importing(t, "behind", schema, { beforeStep });
  const configure = (condition: string): string =>
    `update pg_extension set extconfig = array['config'::regclass::oid], extcondition = '{"${condition}"}' where extname = 'seg'`;
  await there.query(`${configure("")}; insert into config values (1)`);
  await here.query(`alter table t disable trigger all; insert into t values (1);
    alter table t enable always trigger ${own}`);
  await t.rejects(order("compare"), /the sides differ/);
  await t.rejects(order("switch"), /found differences: .*--uncompared/);
  const options = { uncompared: true, mostPauseMs: 60_000 };
  t.match((await bench.order("behind", "switch", options))["notes"], [
    /^--uncompared accepts that unlogged tables .*: public.big\. All of them arrive empty/,
    /tables of extensions .*: public.config\. Their rows stay on the old side/,
    /the last comparison found differences/,
    /refreshed during the switch: public.m\./,
  ]);
  t.same(await rowsOf(here, "big"), []);

  await there.query(configure("where n / 0 = 1"));
  const told: string[] = [];
  bench.client.on("notice", ({ message = "" }) => told.push(message));
  await bench.client.query("call quorate.reverse_workflow('behind', '1 min', uncompared => true)");
  t.match(told.join("\n"), /tables of extensions can't be checked: division by zero/, "also in SQL");
  t.notMatch(told.join("\n"), /unlogged/, "only of this switch");
});

longTest("rows that no stream carries come along, or stop the switch", async (t) => {
  const schema = `create table t (k int primary key); create materialized view z as select count(*) from t;
    create materialized view a as table z; create materialized view unused as table t;
    create unlogged table cache (k int generated always as identity, t text, g int generated always as (k + 1) stored);
    insert into cache (t) values ('"kept"'), (null); create unlogged table big (b char(1000));
    reset role; create extension seg; create table config (n int); grant select on config to importer;
    alter extension seg add table config`;
  const { there, here, bench, order } = await importing(t, "beside", schema);
  const configure = `update pg_extension set extconfig = array['config'::regclass::oid], extcondition = '{"where n > 0"}'
    where extname = 'seg'`;
  await there.query(`insert into t values (1); refresh materialized view z; refresh materialized view a;
    insert into big select '' from generate_series(1, 17000); ${configure}; insert into config values (0), (1)`);
  await t.rejects(order("switch"), /unlogged tables have more than the 16 MB .*: public.big, public.cache/);
  await there.query("truncate big");
  await t.rejects(order("switch"), /tables of extensions have other rows .*: public.config/);
  await bench.order("beside", "switch", { uncompared: true, mostPauseMs: 60_000 });
  t.same([await rowsOf(here, "a"), await rowsOf(here, "unused")], [["(1)"], []]);
  t.same(await rowsOf(here, "(select k, g, t as text from cache)"), ['(1,2,"""kept""")', "(2,3,)"]);
  await here.query(`create table config (n int); grant select on config to importer; alter extension seg add table config; ${configure}; insert into config values (1);
    insert into t values (2); refresh materialized view z`);
  await here.query("insert into big select '' from generate_series(1, 17000)");
  await t.rejects(order("reverse"), /unlogged tables have more than/, "also on the way back");
  await here.query("truncate big");
  await order("reverse");
  t.same(await rowsOf(there, "z"), ["(2)"]);
});
