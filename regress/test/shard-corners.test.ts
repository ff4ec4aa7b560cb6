/** Ways around a shard's guards. Each refusal stands next to the nearest statement that is allowed. */
import { createHash } from "node:crypto";
import { test } from "tap";
import { connectTo, forAll, type Session, startShards } from "../lib/shards.ts";

async function outcomes(session: Session, texts: readonly string[]): Promise<string[]> {
  const found: string[] = [];
  for (const text of texts) {
    found.push(await session.attempt(text));
  }
  return found;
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
      `${trigger} select quorate.shard_function('touch()', null); ${attach}`,
      "alter table rates add started timestamptz default pg_postmaster_start_time()",
      "alter table rates add started timestamptz default now()",
    ];
    t.same(await outcomes(s2, definitions.map(forAll)), ["0A000", "ok", "0A000", "ok", "0A000", "ok"]);
    const cascade = (rule: string) => `create temp table p (id int primary key);
      create temp table c (id int references p on delete cascade); ${rule};
      insert into p values (1); delete from p`;
    const rule = "create rule r as on delete to c do instead delete from rates";
    t.same(await outcomes(s1, [cascade(rule), cascade("")]), ["0A000", "ok"]);
    const checked = `set local quorate.nested = refuse; alter table orders add foreign key (customer) references rates`;
    t.equal(await s2.attempt(forAll(checked)), "ok", "a new foreign key may read its tables");
  });

  await t.test("keys are compared as the gateway expects", async (t) => {
    const operator = (name: string) =>
      forAll(`create function alike(varchar, varchar) returns bool return lower($1) = lower($2);
        create operator ${name} (leftarg = varchar, rightarg = varchar, function = alike)`);
    t.same(await outcomes(s2, [operator("="), operator("=~")]), ["0A000", "ok"]);
    const planned = `set local quorate.map = '${await s2.value("select quorate.map_version()")}'`;
    const reads = ["transform_null_equals = on", "array_nulls = off", "array_nulls = on"].map(
      (setting) => `${planned}; set local ${setting}; table orders`,
    );
    t.same(await outcomes(s2, reads), ["0A000", "0A000", "ok"]);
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
  });
});
