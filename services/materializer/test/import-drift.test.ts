// needs: postgres
/** What changes beside the streams of an import must never end in a switch to other rows. */
import { codeOf, messageOf, poll } from "@quorate/common";
import type { Step } from "@quorate/sharding/workflow.ts";
import tap, { test } from "tap";
import { oldServer } from "../src/import/source.ts";
import { withSession } from "../src/server.ts";
import { rowsOf, startImports } from "./lib/imports.ts";
import { importerPassword, serverOf, sessionOf, specFor } from "./lib/shop.ts";

const { old, leader, importing } = await startImports(tap);

test("values for a column that has become wider wait, and aren't cut", async (t) => {
  const schema = "create table t (k int primary key, v varchar(5), n numeric(6, 2))";
  const { there, here, bench, order } = await importing(t, "wider", schema);
  const widen = "alter table t alter v type varchar(20), alter n type numeric(8, 4)";
  await there.query("insert into t values (1, 'short', 1)");
  await there.query(`${widen}; insert into t values (2, 'much longer', 1.2345)`);
  await t.rejects(order("compare"), /"v"|columns of public\.t/);
  await bench.until("wider", "to name both types", ({ problem }) =>
    /varying\(20\).*varying\(5\)/.test(problem),
  );
  await here.query(widen);
  await bench.until("wider", "to go on", ({ problem }) => problem === null);
  await order("switch");
  t.same(await rowsOf(here), ["(1,short,1.0000)", '(2,"much longer",1.2345)']);
});

test("a comparison counts only until a statement changes rows without the stream", async (t) => {
  const schema = "create table t (k int primary key, n int); insert into t values (1, 1)";
  const { there, here, bench, order } = await importing(t, "rewritten", schema);
  const rewrite = "alter table t alter n type int using n * 100";
  await there.query(rewrite);
  bench.restart();
  await t.rejects(order("switch"), /since the last comparison/);
  await t.rejects(order("switch"), /found differences/);
  await here.query(rewrite);
  await order("compare");
  await order("switch");
  await Promise.all([there, here].map((side) => side.query("alter table t add r float8 default random()")));
  // The stream may have seen one side's change before the other's, and reports that until its next attempt.
  const refusal = async (): Promise<string | undefined> => {
    const said = await order("reverse").then(() => "it is done", messageOf);
    return said.includes("lacks the column") ? undefined : said;
  };
  t.match(await poll(refusal, { what: "both changes", timeoutMs: 60_000 }), /since the last comparison/);
});

test("an old server that has lost the commits of the switch is no way back, and gets no row twice", async (t) => {
  const schema = "create table t (n int); alter table t replica identity full; insert into t values (1)";
  const { there, here, bench, order, own } = await importing(t, "forgetful", schema);
  await order("switch");
  bench.kill();
  await there.query(`delete from ${own}.ledger`);
  await here.query("insert into t values (2)");
  bench.restart();
  await t.rejects(order("reverse"), /has lost .* no way back/);
  t.same(await rowsOf(there), ["(1)"]);
});

test("equal text is equal in any encoding; nobody else writes what the import remembers", async (t) => {
  await leader.sql("create database latin");
  const schema = "create table t (k text primary key); insert into t values ('ä')";
  const latin = "template template0 encoding 'LATIN1' locale 'C'";
  const { there, here, compared, order, own } = await importing(t, "latin", schema, { creation: latin });
  t.equal(compared, "equal");
  await there.query("insert into t values ('ö')");
  await order("compare");
  await here.query("set quorate_stream.applying = on; update t set k = 'ü' where k = 'ö'");
  await t.rejects(order("compare"), /the sides differ/, "control");

  await here.query("create role writer in role pg_write_all_data; set session authorization writer");
  const step = `insert into ${own}.steps values (1, false, '', 'alter role writer superuser')`;
  await t.rejects(here.query(step), { code: "42501" });
  await t.rejects(here.query(`update ${own}.import set serving = '{"side": "new"}'`), { code: "42501" });
  await there.query("create role writer in role pg_write_all_data; set session authorization writer");
  for (const side of [here, there]) {
    await t.rejects(side.query(`update ${own}.gate set is_open = not is_open`), { code: "42501" });
    await t.rejects(side.query(`insert into ${own}.ledger default values`), { code: "42501" });
  }
  await t.rejects(here.query(`delete from ${own}.ledger`), { code: "42501" });
  const postgres = await leader.connect("", "postgres");
  await postgres.query("create role victim; set session authorization writer");
  const forCancellation = `insert into ${own}_made.list values ('role', 'victim', 'victim'::regrole)`;
  await t.rejects(postgres.query(forCancellation), { code: "42501" });

  await postgres.query(`reset session authorization; alter role writer bypassrls;
    create function wish() returns int language sql
      as $$ update quorate.workflow_records set summary = 'forged' returning 1 $$;
    create function planted(int) returns int immutable language plpgsql
      as $$ begin return case when current_setting('bait.armed', true) = 'on' then public.wish() end; end $$;
    create table bait as select 1 as n; create index on bait (planted(n)); alter table bait owner to writer`);
  await t.rejects(postgres.query("set bait.armed = on; analyze bait"), { code: "23514" }, "nor in an index");
});

test("a subscription, which fires no statement triggers, adds no step for our superuser", async (t) => {
  const { here, own } = await importing(t, "subscribed", "create table t (k int primary key)");
  await old.sql(
    `create schema ${own} create table steps (sql text); create publication forged for table ${own}.steps`,
  );
  await old.sql("select pg_create_logical_replication_slot('forged', 'pgoutput')");
  await old.sql(`insert into ${own}.steps values ('alter role subscriber superuser')`);
  const publisher = `postgres://importer:${encodeURIComponent(importerPassword)}@127.0.0.1:${old.port}/postgres`;
  await here.query(`create role subscriber login in role pg_write_all_data, pg_create_subscription, shopkeeper;
    set session authorization subscriber;
    create subscription forged connection $$${publisher}$$ publication forged
      with (create_slot = false, copy_data = false, run_as_owner, disable_on_error);
    reset session authorization`);
  const ended = `select from ${own}.steps union all select from pg_stat_subscription_stats where apply_error_count > 0`;
  await poll(async () => (await here.query(ended)).rowCount !== 0, { what: "its change", timeoutMs: 60_000 });
  t.same(await rowsOf(here, `${own}.steps`), []);
  await here.query("drop subscription forged");
});

test("whoever has read the gate's view doesn't keep both sides closed", async (t) => {
  const { here, order, own, sessionHere } = await importing(
    t,
    "curious",
    "create table t (k int primary key)",
  );
  const reader = await sessionHere();
  await reader.query(`set role web; begin; table ${own}.refusal`);
  await order("switch");
  await here.query("insert into t values (1)");
  await t.rejects(reader.query("commit"));
});

test("an old server that has lost its triggers with the switch is closed again", async (t) => {
  const { there, bench, order, own } = await importing(t, "reopened", "create table t (k int primary key)");
  await order("switch");
  bench.kill();
  await there.query(`drop trigger ${own} on t; update ${own}.gate set is_open = true;
    create or replace view ${own}.refusal as select null::text as message`);
  bench.restart();
  const isRefused = () =>
    there.query("delete from t").then(
      () => false,
      (error) => codeOf(error) === "QR020",
    );
  await poll(isRefused, { what: "a refusal", timeoutMs: 20_000 });
});

test("a completion right behind the decision opens our side, also without the old server", async (t) => {
  const decided = Promise.withResolvers<void>();
  let last = "";
  const beforeStep = async ({ kind }: Step): Promise<void> => {
    const isDecided = last === "decide";
    last = kind;
    if (isDecided) {
      decided.resolve();
      await new Promise(() => undefined);
    }
  };
  const { here, bench } = await importing(t, "hasty", "create table t (k int primary key)", { beforeStep });
  await bench.client.query(`select quorate.order_workflow('hasty', 'switch', '{"mostPauseMs": 60000}')`);
  await decided.promise;
  await old.sql("alter database hasty allow_connections false");
  await bench.client.query("select quorate.order_workflow('hasty', 'complete')");
  await bench.until("hasty", "to miss the old server", ({ problem }) => problem !== null);
  await t.resolves(here.query("insert into t values (1)"));
  await old.sql("alter database hasty allow_connections true");
  await bench.until("hasty", "to end", ({ state }) => state === "complete");
});

test("an import whose database was dropped opens nothing by itself, and can be cancelled", async (t) => {
  const { there, bench, order } = await importing(t, "dropped", "create table t (k int primary key)");
  await order("switch");
  bench.kill();
  await poll(() => leader.sql("drop database dropped with (force)").catch(() => false), {
    what: "its slot to be free",
    timeoutMs: 20_000,
  });
  bench.restart();
  t.match((await bench.until("dropped", "to fail", ({ problem }) => problem !== null))["problem"], "is gone");
  await t.rejects(there.query("delete from t"), { code: "QR020" });
  await bench.order("dropped", "cancel");
  await there.query("delete from t");
  t.equal(await old.sql("select count(*) from pg_replication_slots where database = 'dropped'"), "0");
});

test("the old server notices within a minute that our machine is gone", async (t) => {
  const sql = `select current_setting('tcp_keepalives_idle')::int +
    current_setting('tcp_keepalives_interval')::int * current_setting('tcp_keepalives_count')::int as seconds`;
  const server = oldServer(specFor(old, "postgres"));
  const { rows } = await withSession(server, new AbortController().signal, (session) => session.query(sql));
  t.ok(rows[0].seconds <= 60);
});

test("a comparison tells what would stop the switch: a new table, a role without a password", async (t) => {
  await old.sql("create role hidden login password 'h'");
  const { there, order } = await importing(t, "warned", "create table t (k int primary key)");
  const obstacle = async () => (await order("compare"))["comparison"].obstacle;
  t.equal(await obstacle(), undefined, "control");
  await there.query("create table later (k int primary key)");
  t.match(await obstacle(), /no stream follows: "public"\."later"/);
  await there.query("drop table later");
  const client = await sessionOf({
    ...(await serverOf(old, "warned").address()),
    user: "hidden",
    password: "h",
  });
  t.after(() => client.end());
  t.match(await obstacle(), /no password here: hidden/);
  await t.rejects(order("switch"), /no password here: hidden/);
  await leader.sql("alter role hidden password 'h'");
  t.match(await order("switch"), { serving: "new" });
});

test("the old server's password changes during an import", async (t) => {
  const { there, here, bench, order } = await importing(t, "rotated", "create table t (k int primary key)");
  const change = (password = "") => old.sql(`alter role importer password $$${password}$$`);
  const give = (password = "") =>
    leader.sql(`select quorate.set_import_password('rotated', $$${password}$$)`);
  await change("another");
  bench.restart();
  await bench.until("rotated", "to be refused", ({ problem }) =>
    /password authentication failed/.test(problem),
  );
  await there.query("insert into t values (1)");
  await give("another");
  await bench.until("rotated", "to go on", ({ problem }) => problem === null);
  await order("switch");
  t.same(await rowsOf(here), ["(1)"]);
  const { password } = specFor(old, "rotated").secret;
  await Promise.all([change(password), give(password)]);
});
