// needs: postgres
/** Shards join and leave while the application runs, on raw servers behind a gateway with two workers. */
import path from "node:path";
import { poll, run } from "@quorate/common";
import { dismiss, enlist, untilUnused } from "@quorate/control/shards/members.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { Random } from "@quorate/lab/random.ts";
import pg from "pg";
import { type Test, test } from "tap";
import { accounts, Bank } from "./lib/bank.ts";
import { mistakesIn, openBooks, readBooks } from "./lib/books.ts";
import { type GrowingShards, startGrowingShards } from "./lib/raw-shards.ts";

/** With a past: columns, partitions and types have been dropped. */
const schema = [
  "create role clerk; create role reader login password 'secret'; grant clerk to reader",
  "grant connect, temporary on database app to clerk with grant option; revoke temporary on database app from public",
  `alter database app set search_path = public, "My Schema"`,
  "create type gone as enum ('x'); drop type gone; create type mood as enum ('sad', 'glad')",
  "alter type mood add value 'calm' before 'glad'",
  "create domain price as numeric check (value >= 0); create type span as range (subtype = float8)",
  "create extension hstore",
  `create table rates (old int, code text primary key, rate float8, moods mood[], day date, note text,
    twice float8 generated always as (2 * rate) stored); alter table rates drop old`,
  "create table ticks (n int primary key check (current_user = 'app'))",
  "select quorate.reference_table('rates'), quorate.reference_table('ticks')",
  "insert into rates values ('eur', 0.1::float8 + 0.2, '{sad,calm}', '2026-04-03', repeat('ü', 900000)), ('old', -1, null, null, null)",
  "alter table rates add check (rate > 0) not valid; revoke insert on rates from app",
  `create table events (old int, tenant int, id bigint generated always as identity, code text references rates, tags hstore,
    primary key (tenant, id)) partition by list (tenant); alter table events drop old`,
  "create table events1 partition of events for values in (1); create table events2 partition of events default",
  "create table marks (tenant int, event bigint); select quorate.shard_table('events', 'tenant'), quorate.shard_table('marks', 'tenant')",
  "alter table marks add foreign key (tenant, event) references events",
  "create table alerts (code text references rates)",
  "alter table events detach partition events1; drop table events1",
  "alter table marks enable row level security; create policy own on marks using (tenant > 0); grant select on marks to clerk",
  "create view moody as select code, moods from rates; create materialized view counted as select count(*) from rates",
  "create function of_tenant(t int) returns bigint language sql return (select count(*) from events where tenant = t)",
  "select quorate.shard_function('of_tenant(int)', 't')",
  `create schema "My Schema"; select quorate.place_schema('My Schema', 's2')`,
  `create table "My Schema".notes (id serial, price price); create table settings (name text)`,
  "insert into settings values ('at home'); select lo_from_bytea(0, 'large')",
  "create database plain",
];

async function connect(t: Test, shards: GrowingShards): Promise<pg.Client> {
  const client = new pg.Client(shards.config);
  client.on("error", () => undefined);
  await client.connect();
  t.teardown(() => client.end());
  return client;
}

/** Each load has a session, and goes on for two more rounds after the shard has joined. */
async function joinDuring(shards: GrowingShards, shard: string, ...loads: ((round: number) => string[])[]) {
  let joined = false;
  const running = loads.map((statements) =>
    withClient(shards.config, async (client) => {
      for (let round = 0, more = 3; more > 0; round++, more -= Number(joined)) {
        for (const sql of statements(round)) {
          await client.query(sql);
        }
      }
    }),
  );
  const joining = enlist(shards.members, shard).finally(() => {
    joined = true;
  });
  await Promise.all([...running, joining]);
}

test("shards that come and go", async (t) => {
  const shards = await startGrowingShards(2, "createrole createdb", 2);
  t.teardown(() => shards.stop());
  const { members } = shards;
  // Home's log is then ahead of a new shard's, and so are the versions of its columns.
  await shards.query(
    "s1",
    "select pg_logical_emit_message(false, '', ''), pg_switch_wal() from generate_series(1, 4)",
  );
  await openBooks(shards, accounts);
  for (const sql of schema) {
    await shards.sql(sql);
  }
  const sameAsHome = async (t: Test, shard: string, sql: string) =>
    t.same(await shards.query(shard, sql), await shards.query("s1", sql), sql);

  await t.test("a shard joins, and misses no write of a reference table and no definition", async (t) => {
    await shards.start("s3");
    await joinDuring(
      shards,
      "s3",
      (n) => [`insert into ticks values (${n})`],
      (n) => [`create type made${n} as enum ('a')`, "select pg_sleep(0.1)"],
    );
    for (const sql of [
      "select quorate.definitions_digest(), quorate.map()",
      `select tgrelid::regclass, conname, tgtype from pg_trigger join pg_constraint c on c.oid = tgconstraint
        where tgname ^@ 'RI_' order by tgrelid::regclass::text, tgname`,
      "select count(*), sum(n) from ticks",
      "select md5(r::text) from rates r order by 1",
      "select rolname, rolpassword, rolcanlogin, pg_has_role(oid, 'clerk', 'member') from pg_authid order by 1",
      "select datname, datdba::regrole, array(select unnest(datacl::text[]) order by 1) from pg_database where datacl is not null order by 1",
      "select datname from pg_database order by 1",
      "show search_path",
    ]) {
      await sameAsHome(t, "s3", sql);
    }
    const dump = async (shard: string) => {
      const { socketDirectory } = await members.leaderOf(shard);
      const args = ["-h", socketDirectory, "-U", "postgres", "--schema-only", "--restrict-key=k", "app"];
      return (await run(path.join(members.binDir, "pg_dump"), args)).stdout;
    };
    t.equal(await dump("s3"), await dump("s1"));
    const [own] = await shards.query(
      "s3",
      `select (select count(*) from pg_largeobject_metadata) as objects, (select count(*) from accounts) as accounts,
        min(age(relfrozenxid)) >= 0 as "frozenInThePast", has_function_privilege('app', 'quorate.set_ranges(text[], bigint[])', 'execute') as may
        from pg_class where relkind in ('r', 't', 'm')`,
    );
    t.same(own, { objects: "0", accounts: "0", frozenInThePast: true, may: false });
  });

  await t.test("statements of all kinds work with a shard that has no range", async (t) => {
    const client = await connect(t, shards);
    const value = async (text: string) =>
      [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];
    await client.query("create schema third; select quorate.place_schema('third', 's3')");
    await client.query("create table third.cards (id serial, account int, mood mood)");
    await client.query("alter table marks add later int");
    await client.query("create index concurrently on marks (event)");
    await client.query("insert into third.cards (account, mood) select id, 'calm' from accounts");
    await client.query("insert into events (tenant, code) select account, 'eur' from third.cards");
    t.equal(
      await value("select count(*) from third.cards join events on tenant = account join rates using (code)"),
      "40",
    );
    t.equal(await value("select count(*) from rates left join events using (code)"), "41");
    t.equal(await value("select of_tenant(7)"), "1");
    await client.query("begin isolation level repeatable read read only");
    t.equal(await value("select count(distinct id) from third.cards"), "40");
    t.equal(await value("select sum(balance) from accounts"), "40000");
    await client.query("commit; truncate events, marks");
    t.match(await value("explain (shards) delete from events"), /^Runs on s1, s2,? in one/);
    await sameAsHome(t, "s3", "select quorate.definitions_digest()");
  });

  await t.test("a shard leaves only without a range or a schema, and no session notices", async (t) => {
    await t.rejects(dismiss(members, "s2"), {
      code: "refused",
      message: /has a range.*quorate reshard merge/,
    });
    await t.rejects(dismiss(members, "s3"), { code: "refused", message: /has the schema third/ });
    const client = await connect(t, shards);
    await client.query("set work_mem = '7MB'");
    await client.query("table third.cards");
    await shards.sql("drop schema third cascade");
    await dismiss(members, "s3");
    await untilUnused(members, "s3");
    await shards.drop("s3");
    await client.query("begin");
    t.same((await client.query("select current_setting('work_mem') as m from rates limit 1")).rows, [
      { m: "7MB" },
    ]);
    await client.query("delete from ticks; commit");

    await shards.start("s3");
    await shards.query("s3", "create role stale; grant pg_read_all_data to app", "postgres");
    const open = await connect(t, shards);
    await open.query("begin; insert into ticks values (1)");
    const joining = enlist(members, "s3");
    const waits = "select from pg_locks where locktype = 'advisory' and not granted";
    await poll(async () => (await shards.query("s1", waits)).length > 0, {
      what: "the shard to wait for the writer",
      timeoutMs: 60_000,
    });
    await poll(async () => (await shards.query("s1", waits)).length === 0, {
      what: "it to give up",
      timeoutMs: 60_000,
    });
    await open.query("commit");
    await joining;
    await client.query("insert into ticks values (2)");
    t.same(await shards.query("s3", "table ticks"), [{ n: 1 }, { n: 2 }], "another cluster has its name now");
    await sameAsHome(
      t,
      "s3",
      "select rolname, pg_has_role(oid, 'pg_read_all_data', 'member') from pg_roles order by 1",
    );
  });

  await t.test("no transaction gets an error", async (t) => {
    await shards.start("s4");
    const bank = new Bank(shards.url, new Random(20), { fullLoad: true });
    t.teardown(() => bank.stop());
    await bank.progress();
    const atHome = ["begin", "table settings"];
    await joinDuring(
      shards,
      "s4",
      (n) => [...atHome, `insert into ticks values (${10 + n})`, "commit"],
      () => [...atHome, "select pg_sleep(0.2)", "select sum(balance) from accounts", "commit"],
    );
    await sameAsHome(t, "s4", "select count(*), sum(n) from ticks");
    await dismiss(members, "s3");
    await untilUnused(members, "s3");
    await shards.drop("s3");
    await bank.progress();
    await bank.stop();
    t.same([...bank.errors], [], `in ${bank.committed} transfers`);
    t.same(mistakesIn(await readBooks(shards), accounts, bank.told), []);
  });

  await t.test("a database that is spread keeps what an earlier transaction defines", async (t) => {
    for (const shard of ["s1", "s2"]) {
      await shards.query(shard, "create database shop", "postgres");
    }
    await shards.query("s2", `begin; prepare transaction 'quorate:${"0".repeat(32)}:1:1:2'`, "shop"); // of an earlier attempt
    const [{ lsn } = {}] = await shards.query(
      "s2",
      "select pg_switch_wal(), pg_current_wal_insert_lsn() as lsn",
    );
    const { socketDirectory: host } = members.home;
    await withClient({ host, user: "postgres", database: "shop" }, async (earlier) => {
      await earlier.query("begin; create table late (id int)");
      await shards.query(
        "s1",
        `create extension quorate; select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text], with_objects => true)
          from pg_control_system()`,
        "shop",
      );
      const joining = enlist(members, "s2", true);
      const asking = "select from pg_stat_activity where datname = 'shop' and query ~ 'backend_xid'";
      const waits = async () => (await shards.query("s1", asking)).length > 0;
      const waiting = new AbortController();
      await Promise.race([
        joining,
        poll(waits, { what: "it to wait", timeoutMs: 60_000, signal: waiting.signal }),
      ]).finally(() => waiting.abort());
      await earlier.query("commit");
      await joining;
    });
    const digest = (shard: string) => shards.query(shard, "select quorate.definitions_digest()", "shop");
    t.same(await digest("s2"), await digest("s1"));
    const branchSql = `select from pg_ls_waldir(), pg_read_binary_file('pg_wal/' || name) as wal
      where name between pg_walfile_name('${lsn}') and pg_walfile_name(pg_current_wal_lsn())
        and position((select ':' || system_identifier from pg_control_system())::bytea || '\\x00' in wal) > 0`;
    t.not((await shards.query("s2", branchSql)).length, 0, "a branch there ties home's commit to the copy");
  });
});
