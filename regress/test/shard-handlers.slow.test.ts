// needs: postgres
/**
 * What functions and DO blocks could hide from a shard's guards (extension/src/sharding/catalog/refusals.c,
 * ddl/nested.c).
 */
import { test } from "tap";
import { connectTo, forAll, keyOn, startShards } from "../lib/shards.ts";

const ignoring = (text: string): string => `begin ${text}; exception when others then null; end`;
const block = (text: string): string => `do $b$ begin ${text}; end $b$`;

const schema = `
  create table orders (customer int, note text); select quorate.shard_table('orders', 'customer');
  create table countries (id int primary key, n float8); select quorate.reference_table('countries');
  insert into countries values (1, 1);
  create table log (what text);
  create function total() returns bigint parallel safe language plpgsql as 'begin return (select count(*) from orders); end';
  create function report() returns bigint language plpgsql as
    'begin return (select count(*) from orders); exception when others then return 0; end';
  create function folded() returns bigint immutable language plpgsql as 'begin return report(); end';
  create function note() returns trigger language plpgsql as
    $$ begin ${ignoring("update log set what = tg_op")}; return null; end $$;
  create trigger note after insert on orders for each row when (new.note = 'now') execute function note();
  create constraint trigger later after insert on orders initially deferred
    for each row when (new.note = 'later') execute function note();
  create function own(k int) returns bigint language sql as 'select count(*) from orders where customer = k';
  select quorate.shard_function('own(int)', 'k');
  create operator ## (rightarg = int, function = own)`;

test("functions and blocks on a shard", async (t) => {
  const { server, identifier, s1, s2, everywhere } = await startShards(t);
  await everywhere(schema);
  const planned = async (text: string, nested = "refuse") =>
    `set local quorate.map = '${await s2.value("select quorate.map_version()")}';
     set local quorate.nested = ${nested}; ${text}`;
  const insert = (key: number, note = "") => `insert into orders values (${key}, '${note}')`;

  await t.test("no handler hides a refusal", async (t) => {
    const cases: [string, string][] = [
      [insert(keyOn.s2, "now"), "QR011"],
      ["select report()", "QR012"],
      ["select folded()", "QR012"],
      ["declare c cursor for select report(); fetch c", "QR012"],
      [block(ignoring("update orders set note = 'x'")), "QR012"],
      [block(ignoring(ignoring("perform total()"))), "QR012"],
      [`set local debug_parallel_query = on; ${block(ignoring("perform total()"))}`, "QR012"],
      [block(ignoring("delete from countries")), "0A000"],
      [block(ignoring("create table t ()")), "0A000"],
      [block(ignoring("listen a")), "QR011"],
      [block(ignoring(insert(keyOn.s1))), "23514"],
      [forAll(block(ignoring("alter table orders add exclude (note with =)"))), "42P16"],
      [block(ignoring("set local quorate.map = '1.1'; perform from countries")), "42501"],
      [block(ignoring(insert(keyOn.s2))), "ok"],
      [block(ignoring("perform 1 / 0")), "ok"],
      [forAll(block(ignoring("create table log ()"))), "ok"],
      [`select quorate.here('orders'::regclass, ${keyOn.s1}); ${block(ignoring("perform 1 / 0"))}`, "ok"],
    ];
    for (const [text, sqlstate] of cases) {
      t.equal(await s2.attempt(await planned(text)), sqlstate, text);
    }
    t.equal(await s1.attempt(await planned(insert(keyOn.s1, "now"))), "QR011", "also for a key at home");
    t.equal(await s1.attempt(insert(keyOn.s1, "now")), "ok", "control: without a gateway");
  });

  await t.test("nor does a commit", async (t) => {
    for (const end of ["commit", "prepare transaction 'late'"]) {
      await s2.run(`begin; ${insert(keyOn.s2, "later")}`);
      await t.rejects(s2.run(end), { code: "QR011" }, end);
    }
    await t.rejects(s2.run("rollback prepared 'late'"), { code: "42704" });
    for (const end of ["commit", "rollback"]) {
      const text = block(`${insert(keyOn.s2)}; ${ignoring("perform from log")}; ${end}`);
      await t.rejects(s2.run(text), { code: "QR011" }, `${end} in a block`);
    }
    t.equal(await s2.value("select count(*) from orders"), "0");
  });

  await t.test("an error that reaches the client is over", async (t) => {
    const failing: [string, string][] = [
      ["table log", "QR011"],
      [insert(keyOn.s1), "23514"],
      ["select report()", "QR012"],
      ["select 1 / report()", "22012"],
      [block("perform total(); exception when others then raise"), "QR012"],
      [block("perform total(); exception when others then perform from countries; raise 'own'"), "P0001"],
    ];
    await s2.run(`begin; ${await planned("savepoint a")}`);
    for (const [text, code] of failing) {
      await t.rejects(s2.run(text), { code }, text);
      await t.resolves(s2.run(`rollback to a; ${block(ignoring("perform 1 / 0"))}`));
    }
    await t.resolves(s2.run("commit"));
  });

  await t.test("the digest shows what a block has defined", async (t) => {
    const agree = async (text: string): Promise<boolean> => {
      const lease = await s1.value("select quorate.lease_oids()");
      const digests = new Set<unknown>();
      for (const shard of [s1, s2]) {
        await shard.run(
          `begin; ${forAll(`set local quorate.next_oid = ${lease}; alter table log add z int`)}`,
        );
        digests.add(await shard.value(`${text}; select quorate.definitions_digest()`));
        await shard.run("rollback");
      }
      return digests.size === 1;
    };
    const token = (value: string) =>
      block(`execute format('alter table countries add token text default %L', ${value})`);
    t.same([await agree(token("gen_random_uuid()")), await agree(token("pi()"))], [false, true]);
    const unique = block(ignoring("create unique index on orders (customer, note)"));
    t.equal(await agree(unique), true);
    await s2.run(`${insert(keyOn.s2)}; ${insert(keyOn.s2)}`);
    t.equal(await agree(unique), false, "it fails on one shard");
    t.equal(await agree(`savepoint a; ${token("random()")}; rollback to a`), true, "what is rolled back");
    const inOwnOrder = (statement: string) =>
      `create table a (k int) partition by list (k); create table b partition of a default;
       do $$ declare t text; begin
         foreach t in array case current_database() when 's1' then '{a,b}' else '{b,a}' end::text[] loop
           execute format('${statement}', t); end loop; end $$`;
    t.equal(await agree(inOwnOrder("grant select on %I to public")), true, "catalogs have their own order");
    t.equal(await agree(inOwnOrder("drop table if exists %I")), true);
  });

  await t.test("a block gives a password the same salt on all shards", async (t) => {
    const admin = await connectTo(server, "s1", "postgres");
    const stored = async (now: string, statement: string) => {
      await admin.run(`begin; ${forAll(`set local quorate.now = '${now}'`)}; ${block(statement)}`);
      const found = await admin.value(
        "select string_agg(rolpassword, ' ') from pg_authid where rolname in ('ro', 'app')",
      );
      await admin.run("rollback");
      return found;
    };
    for (const statement of ["create role ro password 'secret'", "alter role app password 'secret'"]) {
      const first = await stored("2020-01-01", statement);
      t.match(first, /^SCRAM-SHA-256\$4096:/);
      t.equal(await stored("2020-01-01", statement), first, statement);
      t.not(await stored("2020-01-02", statement), first, "another transaction has another salt");
      t.equal(await stored("2020-01-02", `create role ro password '${first}'`), first, "a verifier stays");
    }
  });

  await t.test("a function locks rows of a reference table only at home", async (t) => {
    const lock = (how: string) => planned(block(`perform from countries for ${how}`));
    for (const how of ["update", "no key update"]) {
      t.same([await s2.attempt(await lock(how)), await s1.attempt(await lock(how))], ["QR011", "ok"], how);
    }
    t.equal(await s2.attempt(await lock("share")), "ok");
    t.equal(await s2.attempt(forAll(await lock("update"))), "ok", "or on all shards");
  });

  await t.test("a declaration doesn't count behind an operator", async (t) => {
    const call = async (text: string) => s2.attempt(await planned(text, "declared"));
    t.same([await call("select own(2), ## 1"), await call("select own(2)")], ["QR012", "ok"]);
  });

  await t.test("values for a reference table don't depend on the order of rows", async (t) => {
    await everywhere(`create extension pgcrypto;
      create function former(float8, float8) returns float8 immutable strict return $1;
      create aggregate first(float8) (sfunc = former, stype = float8);
      create function salted(float8) returns float8 language plpgsql as $$ begin return ascii(gen_salt('bf')); end $$;
      create operator ### (rightarg = float8, function = salted)`);
    const cases: [string, string][] = [
      ["sum(n)", "0A000"],
      ["avg(n)", "0A000"],
      ["first(n)", "0A000"],
      ["### max(n)", "0A000"],
      ["sum(n::numeric) + avg(id) + max(n) + count(n)", "ok"],
    ];
    for (const [value, sqlstate] of cases) {
      const text = await planned(`update countries set n = (select ${value} from countries)`);
      t.equal(await s2.attempt(forAll(text)), sqlstate, value);
    }
    t.equal(await s2.attempt(await planned("select sum(n), first(n) from countries")), "ok");
  });

  await t.test("only a database without objects of its own becomes a shard", async (t) => {
    await server.sql("create database used");
    const used = await connectTo(server, "used", "postgres");
    await used.run("create extension quorate");
    const cases: [string, string][] = [
      ["create table migrations ()", "55000"],
      ["create type state as enum ()", "55000"],
      ["create function f() returns int return 1", "55000"],
      ["create schema own", "55000"],
      ["create extension citext", "55000"],
      [
        "create temp table own (); alter default privileges in schema public grant all on tables to app",
        "ok",
      ],
    ];
    for (const [text, sqlstate] of cases) {
      const init = `select quorate.init_shard('s1', 's1', '{s1}', '{${identifier}}')`;
      t.equal(await used.attempt(`${text}; ${init}`), sqlstate, text);
    }

    await server.sql("create database filled");
    const filled = await connectTo(server, "filled", "postgres");
    await filled.run("create extension quorate; create table t (a int); create view v as select * from t");
    const adopt = (shards: string, identifiers: string): string =>
      `select quorate.init_shard('s1', 's1', '{${shards}}', '{${identifiers}}', with_objects => true)`;
    const equals = "create operator = (leftarg = varchar, rightarg = varchar, function = same)";
    const same = "create function same(varchar, varchar) returns boolean return true";
    t.equal(await filled.attempt(adopt("s1,s2", `${identifier},7`)), "55000", "objects on one of two shards");
    t.equal(
      await filled.attempt(`${same}; ${equals}; ${adopt("s1", `${identifier}`)}`),
      "0A000",
      "they are checked",
    );
    t.equal(await filled.attempt(adopt("s1", `${identifier}`)), "ok");
  });
});
