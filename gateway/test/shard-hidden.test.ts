// needs: postgres
/** What a gateway can't see in a statement's text gives the answer of one server, or an error. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

const outcome = (client: pg.Client, text: string) => client.query(text).then(() => "ok", codeOf);
const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];

test("what a gateway doesn't see", async (t) => {
  const { servers, client, onEach } = await startShards(t, { shards: 3 });
  const a = await client();
  await a.query("create table t (id int primary key, n int); select quorate.shard_table('t', 'id')");
  await a.query("insert into t select id, id from generate_series(1, 30) id");
  const [home, second, third] = await onEach(
    "select min(id) from generate_series(1, 30) id where quorate.is_here(id)",
  );
  /** Nothing stays. */
  const attempt = (text: string) => outcome(a, `begin; ${text}`).finally(() => a.query("rollback"));
  const admin = async (at: number, database = "app") => {
    const made = await (servers[at] as (typeof servers)[0]).connect("", database);
    t.teardown(() => made.end());
    return made;
  };

  await t.test("a declared function that is called with the key of another shard", async (t) => {
    await a.query(`create function n_of(k int) returns int stable language sql as 'select n from t where id = k';
      create function bump(k int) returns int language sql as 'update t set n = n where id = k returning n';
      create function through(k int, other int) returns int language plpgsql as 'begin return n_of(other); end';
      create function bumps(k int, other int) returns int language plpgsql as 'begin return bump(other); end'`);
    for (const name of ["n_of(int)", "bump(int)", "through(int, int)", "bumps(int, int)"]) {
      await a.query(`select quorate.shard_function('${name}', 'k')`);
    }
    await a.query(`create table filled (id int, given int, n int default n_of(${home}));
      select quorate.shard_table('filled', 'id')`);
    const byDefault = `insert into filled values (${second}, n_of(${second})) returning n`;
    t.equal(await value(a, byDefault), home, "in a default");
    t.equal(
      await value(a, `select n_of(${second}) + g.n_of from generate_series(${home}, ${home}) g`),
      Number(home) + Number(second),
    );
    t.equal(await value(a, `select through(${second}, ${third})`), third, "by another one");
    t.same(
      [
        await attempt(`select bumps(${second}, ${third})`),
        await attempt(`select bumps(${second}, ${second})`),
      ],
      ["ok", "ok"],
    );
  });

  await t.test("names of objects travel as names", async (t) => {
    await (await admin(1)).query("create temp table shifts_ids ()");
    await a.query("create table about (id int, what regclass); select quorate.shard_table('about', 'id')");
    await a.query(`insert into about values (${second}, 'about'), (${third}, 'about')`);
    t.equal(await value(a, "select array_agg(what)::text from about"), "{about,about}");
  });

  await t.test("money and lc_monetary", async (t) => {
    await a.query(`create function above(bound money) returns bigint language plpgsql as
      'begin return (select count(*) from t where n::money > bound); end'`);
    t.equal(await value(a, "select above(28::money)::int"), 2);
    t.equal(
      await attempt("alter function above set lc_monetary = 'POSIX'; commit; select above(28::money)"),
      "0A000",
    );
    await a.query(`create table prices (id int, price money default '1'::money * random(), fixed money default '1');
      select quorate.reference_table('prices')`);
    t.same(
      [await attempt("insert into prices values (1)"), await attempt("insert into prices values (1, '2')")],
      ["0A000", "ok"],
    );
  });

  await t.test("temporary objects", async (t) => {
    const type = "create type pg_temp.brief as enum ('a')";
    const routine = "create function pg_temp.brief() returns int language sql as 'select 1'";
    for (const [text, expected] of [
      ["create temp table uuid ()", "0A000"],
      ["create temp table uuids (); alter table uuids rename to text", "0A000"],
      ["create domain pg_temp.text as int", "0A000"],
      ["create temp table uuids (id serial primary key); create table lasting (id int)", "ok"],
      [`${type}; alter table t add kind pg_temp.brief`, "0A000"],
      [`${type}; alter table t add kinds pg_temp.brief[]`, "0A000"],
      [`${routine}; alter table t alter n set default pg_temp.brief()`, "0A000"],
      [
        `${type}; ${routine}; create temp table own (kind pg_temp.brief, n int default pg_temp.brief() check (n > pg_temp.brief()));
        create temp view seen as table own; create table lasting ()`,
        "ok",
      ],
    ] as const) {
      t.equal(await attempt(text), expected, text);
    }
  });

  await t.test("a table that is created while a direct connection begins to change it", async (t) => {
    const [direct, holder] = [await admin(0), await admin(0)];
    await holder.query("select pg_advisory_lock(7)");
    for (const at of servers.keys()) {
      await (await admin(at)).query(`set local quorate.everywhere = on;
        create function pause() returns event_trigger language plpgsql as 'begin perform pg_advisory_xact_lock_shared(7); end';
        create event trigger pause on ddl_command_start when tag in ('COMMENT') execute function pause()`);
    }
    const comment = outcome(direct, "comment on table late is 'only here'");
    await servers[0]?.untilValue("select count(*) from pg_locks where not granted", "1");
    await a.query("create table late ()");
    await holder.query("select pg_advisory_unlock(7)");
    t.equal(await comment, "0A000");
  });

  await t.test("an index that is built again with another definition", async (t) => {
    await a.query("create table twins (id int, n int); select quorate.shard_table('twins', 'id')");
    await a.query(`insert into twins values (${second}, 1), (${second}, 2)`);
    await t.rejects(a.query(`create unique index concurrently "One" on twins (id)`), { code: "23505" });
    await a.query("delete from twins where n = 2");
    const other = `if not exists "One" on twins (id, n)`;
    t.equal(await attempt(`create unique index ${other}`), "55000");
    await a.query(`create unique index concurrently ${other}`);
    const definitions =
      "select string_agg(indkey::text || ' ' || indisvalid, ',') from pg_index where indrelid = 'twins'::regclass";
    t.same(await onEach(definitions), ["1 true", "1 true", "1 true"]);
    t.equal(await attempt(`create unique index ${other}`), "ok");
    t.equal(await attempt("create index if not exists none on missing (id)"), "42P01");
  });

  await t.test("no role can hold the lock that a restore point needs", async (t) => {
    await Promise.all(
      servers.map((server) => server.sql("create role writer login in role pg_write_all_data")),
    );
    const [writer, point] = [await client({ user: "writer" }), await admin(0)];
    const insert = "insert into quorate.decisions values (1, 1, 'aborted')";
    for (const [who, text] of [
      [a, `prepare p as ${insert}`],
      [a, `do $$ begin execute $e$prepare q as ${insert}$e$; end $$`],
      [a, `create function f() returns void begin atomic ${insert}; end`],
      [a, "create temp view v as table quorate.decisions; prepare v as delete from v"],
      [writer, "lock quorate.decisions"],
      [writer, "lock quorate.shards"],
    ] as const) {
      const answer = await outcome(who, `begin; ${text}`);
      const locked = await outcome(
        point,
        "lock quorate.decisions, quorate.shards in share mode nowait; select",
      );
      t.same([answer, locked], ["42501", "ok"], text);
      await who.query("rollback");
    }
    const analyzed = [await outcome(a, "analyze"), await outcome(a, "begin; analyze")];
    const locked = await outcome(point, "lock quorate.decisions in share mode nowait; select");
    await a.query("commit");
    t.same([...analyzed, locked], ["ok", "ok", "ok"], "the database's owner analyzes all tables");
    t.same(await onEach("select count(*)::int > 0 from pg_stats where tablename = 't'"), [true, true, true]);
  });

  await t.test("hundreds of sequences get a block each", async (t) => {
    const count = 1500;
    const away = await admin(1);
    await away.query(`begin; set local quorate.everywhere = on;
      create schema many ${Array.from({ length: count }, (_, at) => `create sequence s${at}`).join(" ")}; commit`);
    const draws = Array.from({ length: count }, (_, at) => `select nextval('many.s${at}')`);
    await away.query("set quorate.block_timeout = 0");
    for (const text of draws) {
      await outcome(away, text);
    }
    t.equal(await value(away, "select count(*)::int from quorate.wanted_blocks()"), count);
  });

  await t.test("the copy of a sharded database is known as one", async (t) => {
    const server = servers[2] as (typeof servers)[0];
    await server.sql("create database original");
    const original = await server.connect("", "original");
    await original.query(`create extension quorate;
      select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
    await original.end();
    await server.sql("create database copied template original");
    await server.sql("create database plain template template0");
    const marked = `select string_agg(datname, ' ' order by datname) from pg_database d, pg_db_role_setting
      where setdatabase = d.oid and 'quorate.sharded=on' = any (setconfig)`;
    t.equal(await server.value(marked), "app copied original");
  });
});
