// needs: postgres
/** Ways around a shard's guards. Each refusal stands next to the nearest statement that is allowed. */
import { createHash } from "node:crypto";
import { runAsPostgres } from "@quorate/common";
import { int32Bytes, message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import type pg from "pg";
import { test } from "tap";
import { connectTo, forAll, keyOn, type Session, startShards } from "../lib/shards.ts";

async function outcomes(session: Session, texts: readonly string[]): Promise<string[]> {
  const found: string[] = [];
  for (const text of texts) {
    found.push(await session.attempt(text));
  }
  return found;
}

/** The SQLSTATE of a call over the fast path. The driver doesn't know its result, and gives an error without one. */
function callFast(client: pg.Client, id: number, values: readonly string[]): Promise<string> {
  const parts = values.flatMap((value) => [int32Bytes(value.length), Buffer.from(value)]);
  const allText = Buffer.alloc(2);
  const call = message(fe.functionCall, int32Bytes(id), int32Bytes(values.length), ...parts, allText);
  return new Promise((resolve) => {
    client.query({
      submit: ({ stream }: pg.Connection) => void stream.write(call),
      handleError: ({ code }: pg.DatabaseError) => resolve(code ?? "ok"),
    });
  });
}

test("corners of a shard", async (t) => {
  const { server, s1, s2, everywhere } = await startShards(t);
  await everywhere(`
    create table orders (customer int, id bigserial); select quorate.shard_table('orders', 'customer');
    create table rates (id int primary key, at timestamptz); select quorate.reference_table('rates');
    insert into rates values (1);
    create table batches (id bigserial); create table staging (a int); create view staged as table staging`);
  const other = await connectTo(server, "s1");

  await t.test("a constraint is never planned with the rights of a superuser", async (t) => {
    const bait = `create domain d as text;
      create function bait() returns bool language sql as $$ select '{x}'::public.d[] is not null $$;
      create table t (k int, check (bait()));
      alter domain d add check (pg_read_file('PG_VERSION')::bool) not valid;
      select quorate.shard_table('t', 'k')`;
    t.equal(await s1.attempt(forAll(bait)), "ok", "no error shows what the file has");
    t.equal(await s1.attempt("select quorate.run_as_owner('rates', 'drop table rates')"), "42501");
  });

  await t.test("EXPLAIN makes no table on one shard", async (t) => {
    await s1.run(
      "prepare lasting as select 1 as a into lonely; prepare brief as select 1 as a into temp own",
    );
    const explained = ["explain analyze execute lasting", "explain analyze execute brief"];
    t.same(await outcomes(s1, explained), ["0A000", "ok"]);
  });

  await t.test("nothing sets back a sequence that other shards have blocks of", async (t) => {
    await everywhere(`
      create function inlined() returns bigint language sql as $$ select setval('orders_id_seq', 1) $$;
      create function planned(s regclass) returns bigint language plpgsql as $$ begin return setval(s, 1); end $$`);
    const sidecar = await connectTo(server, "s1", "postgres");
    await sidecar.run("begin; select quorate.take_block('public.orders_id_seq', 10)");
    const meanwhile = other.attempt("select setval('orders_id_seq', 1)");
    await server.untilValue("select count(*) from pg_locks where not granted", "1");
    await sidecar.run("commit");
    t.equal(await meanwhile, "0A000", "while the first block is taken");
    const calls = ["select inlined()", "select planned('orders_id_seq')", "select planned('batches_id_seq')"];
    t.same(await outcomes(s1, calls), ["0A000", "0A000", "ok"]);
    const truncations = [
      "do 'begin truncate batches restart identity; end'",
      "do 'begin truncate batches; truncate staging restart identity; end'",
      forAll("truncate batches restart identity"),
    ];
    t.same(await outcomes(s1, truncations), ["0A000", "ok", "ok"]);
  });

  await t.test("the map waits for no table, and follows the names in views", async (t) => {
    const definition = `set local lock_timeout = 100;
      select jsonb_path_query_first(quorate.map(), '$.relations[*] ? (@.name == "staged").definition')`;
    await other.run("begin; lock staging");
    const unrelated = forAll("set local lock_timeout = 100; create table unrelated (a int)");
    t.same(await outcomes(s1, [definition, unrelated]), ["ok", "ok"]);
    await other.run("rollback");
    await everywhere("create schema moved; alter table staging set schema moved");
    t.match(await s1.value(definition), /FROM moved\.staging/);
    await everywhere("alter table moved.staging rename a to b");
    t.match(await s1.value(definition), /b AS a/);
    await everywhere("create or replace view staged as select customer as a from orders");
    t.match(await s1.value(definition), /FROM public\.orders/);
  });

  await t.test("the map is the same whatever its reader has set", async (t) => {
    await everywhere(`create table offers (day date default date '2026-02-01' + random(0, 1),
        share float8 default random() * float8 '0.123456789', span interval default random() * interval '-1 day -2 hours');
      select quorate.reference_table('offers')`);
    const defaults = `select jsonb_path_query_array(quorate.map(), '$.relations[*] ? (@.name == "offers").columns.expression')`;
    const wanted = await s1.value(defaults);
    for (const setting of [
      "DateStyle = 'SQL, DMY'",
      "extra_float_digits = -12",
      "IntervalStyle = sql_standard",
    ]) {
      t.equal(await s1.value(`set local ${setting}; ${defaults}`), wanted, setting);
    }
  });

  await t.test("an index that only one shard has can be dropped", async (t) => {
    await s1.run("set quorate.everywhere = on");
    await s1.run("create index concurrently half on orders (id)");
    await s1.run("reset quorate.everywhere");
    await t.resolves(everywhere("drop index if exists half"));
  });

  await t.test("copies of a reference table stay equal", async (t) => {
    const trigger = `create function touch() returns trigger stable language plpgsql as 'begin return new; end';`;
    const attach = "create trigger t before insert on rates for each row execute function touch()";
    const definitions = [
      "alter table rates set unlogged",
      "alter table orders set unlogged",
      `${trigger} ${attach}`,
      `${trigger.replace("begin", "begin perform from orders;")} ${attach}`,
      `${trigger} select quorate.shard_function('touch()', null); ${attach}`,
      "alter table rates add started timestamptz default pg_postmaster_start_time()",
      "alter table rates add started timestamptz default now()",
    ];
    t.same(await outcomes(s2, definitions.map(forAll)), ["0A000", "ok", "ok", "0A000", "ok", "0A000", "ok"]);
    const cascade = (rule: string) => `create temp table p (id int primary key);
      create temp table c (id int references p on delete cascade); ${rule};
      insert into p values (1); delete from p`;
    const rule = "create rule r as on delete to c do instead delete from rates";
    t.same(await outcomes(s1, [cascade(rule), cascade("")]), ["0A000", "ok"]);
    const checked = `set local quorate.nested = refuse; alter table orders add foreign key (customer) references rates`;
    t.equal(await s2.attempt(forAll(checked)), "ok", "a new foreign key may read its tables");
  });

  await t.test("ALTER TYPE draws no values for the rows of its tables", async (t) => {
    await everywhere(`
      create type copied as (k int); create table copies of copied; select quorate.reference_table('copies');
      create type split as (k int); create table splits of split; select quorate.shard_table('splits', 'k');
      create domain chance as float8 default random();
      create domain number as bigint default nextval('batches_id_seq');
      insert into copies values (1)`);
    await s2.run(`insert into splits values (${keyOn.s2})`);
    const changes = ["copied chance", "copied int", "split number", "split chance"].map((each) =>
      forAll(`alter type ${each.replace(" ", " add attribute a ")} cascade`),
    );
    t.same(await outcomes(s2, changes), ["0A000", "ok", "0A000", "ok"]);
  });

  await t.test("who may write all data may not write the map, nor decisions", async (t) => {
    await server.sql("create role writer in role pg_write_all_data");
    const writes = [
      "insert into quorate.decisions values ('a', 1, 'committed')",
      "update quorate.shard set high = 0",
      "delete from quorate.tables",
      "copy quorate.decisions from stdin",
      "create temp view own as table quorate.decisions; delete from own",
      "create temp table own (); delete from own; delete from batches",
    ];
    const refused = await outcomes(await connectTo(server, "s1", "writer"), writes);
    t.same(refused, ["42501", "42501", "42501", "42501", "42501", "ok"]);
    t.equal(await (await connectTo(server, "s1", "postgres")).attempt("delete from quorate.decisions"), "ok");
  });

  await t.test("keys are compared as the gateway expects", async (t) => {
    const operator = (name: string) =>
      forAll(`create function alike(varchar, varchar) returns bool return lower($1) = lower($2);
        create operator ${name} (leftarg = varchar, rightarg = varchar, function = alike)`);
    t.same(await outcomes(s2, [operator("="), operator("=~")]), ["0A000", "ok"]);
    const mixed = (left: string) =>
      forAll(`create function alike(${left}, name) returns bool return lower($1) = lower($2);
        create operator = (leftarg = ${left}, rightarg = name, function = alike)`);
    t.same(
      await outcomes(s2, ["varchar", "text"].map(mixed)),
      ["0A000", "ok"],
      "varchar has no = of its own",
    );
    const planned = `set local quorate.map = '${await s2.value("select quorate.map_version()")}'`;
    const reads = ["transform_null_equals = on", "array_nulls = off", "array_nulls = on"].map(
      (setting) => `${planned}; set local ${setting}; table orders`,
    );
    t.same(await outcomes(s2, reads), ["0A000", "0A000", "ok"]);
  });

  await t.test("no function lets the copies differ", async (t) => {
    await everywhere(`create extension pgcrypto;
      create function empty() returns void language plpgsql as 'begin truncate rates; end'`);
    t.same(await outcomes(s1, ["select empty()", "truncate rates"].map(forAll)), ["0A000", "ok"], "TRUNCATE");
    const planned = `set local quorate.map = '${await s1.value("select quorate.map_version()")}'`;
    const writes = ["gen_random_bytes(1)", "digest('a', 'sha1')"].map((bytes) =>
      forAll(`${planned}; update rates set id = get_byte(${bytes}, 0)`),
    );
    t.same(await outcomes(s1, writes), ["0A000", "ok"], "a volatile function of an extension");
  });

  await t.test("a table that has just been made isn't taken for a missing one", async (t) => {
    await other.run("begin; drop table if exists fresh");
    await everywhere("create table fresh (k int); select quorate.shard_table('fresh', 'k')");
    await t.rejects(other.run("alter table fresh add n int"), { code: "0A000" });
    await other.run("rollback");
  });

  await t.test("a statement about temporary objects changes no others", async (t) => {
    await everywhere(`
      create function turn() returns bool immutable language plpgsql as
        $$ begin return set_config('search_path', 'public, pg_temp', true) <> ''; end $$;
      create domain turning as text check (public.turn());
      create view replaced as select '{}'::turning[] as a`);
    const hidden = "create temp table batches ()";
    const cases: [string, string, string][] = [
      [`${hidden}; create rule r as on insert to batches do instead select ?`, "'{x}'::turning[]", "1"],
      [`${hidden}; create or replace view replaced as select ? as a from batches`, "'{x}'::turning[]", "1"],
      ["set local search_path = pg_temp; create table lonely as select ?", "public.turn()", "1"],
      [forAll("create temp table own (); alter table batches add c ?; drop table own cascade"), "own", "int"],
      ["create temp table heir () inherits (?)", "rates", "batches"],
      ["create temp table heir () inherits (?)", "orders", "batches"],
    ];
    for (const [text, ...parts] of cases) {
      const texts = parts.map((part) => text.replace("?", part));
      t.same(await outcomes(await connectTo(server, "s1"), texts), ["0A000", "ok"], text);
    }
    const onlyTemporary = `
      create temp table p (id int generated always as identity primary key, note text check (note <> ''));
      create temp table c (like orders including all, p int references p) partition by list (id);
      create temp table c1 partition of c default; create index on c (p); alter table p alter id type bigint;
      create trigger t before update on p for each row execute function suppress_redundant_updates_trigger();
      create policy o on p using (true); create view v as select from p, rates; alter table p rename to q;
      comment on column q.id is ''; drop trigger t on q; drop table c, q cascade; discard temp`;
    t.equal(await other.attempt(onlyTemporary), "ok");
  });

  await t.test("the guards hold for a session's first message", async (t) => {
    const setval = Number(await s1.value("select 'setval(regclass, bigint)'::regprocedure::oid"));
    const length = Number(await s1.value("select 'length(text)'::regprocedure::oid"));
    t.equal(await callFast(await server.connect("", "s1"), setval, ["orders_id_seq", "1"]), "0A000");
    t.equal(await callFast(await server.connect("", "s1"), length, ["a"]), "ok");
  });

  await t.test("a stranger can't keep blocks from other shards", async (t) => {
    const [holder, waiter] = [
      await connectTo(server, "s1", "stranger"),
      await connectTo(server, "s1", "stranger"),
    ];
    const own = await holder.value("create temp table own (); select 'own'::regclass::oid");
    await holder.run("begin; lock own");
    const waiting = waiter.attempt(`select setval(${own}, 1)`);
    await server.untilValue("select count(*) from pg_locks where not granted", "1");
    const sidecar = await connectTo(server, "s1", "postgres");
    t.equal(await sidecar.attempt("select quorate.take_block('public.orders_id_seq', 10)"), "ok");
    await holder.run("rollback");
    await waiting;
  });

  await t.test("a stranger's temporary policy doesn't take a declaration away", async (t) => {
    await everywhere(`
      create function spent(k int) returns bigint language sql as 'select count(*) from orders where customer = k';
      select quorate.shard_function('spent(int)', 'k')`);
    const stranger = await connectTo(server, "s1", "stranger");
    await stranger.run("create temp table own (); create policy p on own using (spent(1) > 0)");
    const call = "set local quorate.nested = declared; select spent(1)";
    t.equal(await (await connectTo(server, "s1")).attempt(call), "ok");
    t.equal(await stranger.attempt(call), "QR012", "control: it counts in its own session");
  });

  await t.test("a sharded database can't be changed from another one", async (t) => {
    const hash = createHash("sha256").update("secret").digest("hex");
    await server.sql("create database plain owner app");
    await server.sql("create database unused owner app template template0");
    await server.sql(`alter system set quorate.gateway_key_hash = '${hash}'`);
    await server.sql("select pg_reload_conf()");
    await server.untilValue("show quorate.gateway_key_hash", hash);
    const unsharded = await connectTo(server, "postgres");
    const changes = (name: string) => [
      `alter database ${name} set timezone = 'Asia/Tokyo'`,
      `alter database ${name} connection limit 5`,
      `alter database ${name} owner to app`,
      `revoke connect on database ${name} from public`,
    ];
    t.same(await outcomes(unsharded, changes("s2")), ["0A000", "0A000", "0A000", "0A000"]);
    t.same(await outcomes(unsharded, changes("plain")), ["ok", "ok", "ok", "ok"]);
    const ends = ["alter database s2 rename to s9", "drop database s2", "drop owned by app"];
    t.same(await outcomes(unsharded, ends), ["0A000", "0A000", "0A000"]);
    await t.resolves(unsharded.run("drop database unused"));
    const branches = ["prepare transaction 'quorate:a'", "prepare transaction 'own'"];
    t.same(await outcomes(unsharded, branches), ["42501", "ok"], "the resolver sees those of all databases");
    await unsharded.run("rollback prepared 'own'");
  });

  await t.test("a long chain of views needs no large stack", async (t) => {
    const stranger = await connectTo(server, "s1", "stranger");
    const pid = await stranger.value("select pg_backend_pid()");
    // With the usual 8 MB it would take more than 30,000 views.
    await runAsPostgres("prlimit", [`--pid=${pid}`, `--stack=${256 * 1024}`]);
    const chain = `create function pg_temp.f() returns int language plpgsql as 'begin return 1; end';
      create temp view v0 as select pg_temp.f();
      do $$ begin for n in 1..2000 loop execute format('create temp view v%s as table v%s', n, n - 1); end loop; end $$;
      select pg_temp.f()`;
    t.equal(await stranger.attempt(chain), "ok");
  });

  await t.test("a server that hasn't loaded the library at its start refuses, and lives", async (t) => {
    await server.stop();
    await server.configure("shared_preload_libraries = ''");
    await server.launch();
    await server.untilValue("select 1", "1");
    const session = await connectTo(server, "s1");
    t.equal(await session.value(`select quorate.here('orders'::regclass, ${keyOn.s2})`), "f");
    t.equal(await session.attempt("select quorate.reference_table('batches')"), "0A000");
  });
});
