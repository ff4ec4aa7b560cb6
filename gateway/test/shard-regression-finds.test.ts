/** Faults that PostgreSQL's regression tests have shown on shards, with statements of our own. */
import t from "tap";
import { bound, startTwins } from "./lib/twins.ts";

t.setTimeout(600_000);
const twins = await startTwins(t);

t.test("a sharded table", async (t) => {
  await twins.same(t, ["create table stock (shop int primary key, count int)"]);
  t.equal(await twins.errorsOf("select quorate.shard_table('stock', 'shop')"), "");
  await twins.same(t, ["insert into stock select generate_series(1, 12), 0"]);
});

t.test("a statement of the fast path may raise a notice before it needs another shard", async (t) => {
  await twins.same(t, [
    `create function spread() returns trigger language plpgsql as $$ begin
       raise notice 'count %', new.count;
       if new.count < 0 then update stock set count = count + 1 where shop <= 12; end if;
       return new;
     end $$;
     create trigger spread before insert on stock for each row execute function spread()`,
    ...[20, 21, 22, 23, 24, 25].map((shop) => `insert into stock values (${shop}, '1')`),
    "insert into stock values (26, '-1')",
    ...[30, 31, 32, 33, 34, 35].map((shop) => bound("insert into stock values ($1, $2)", `${shop}`, "1")),
    bound("insert into stock values ($1, $2)", "36", "-1"),
    "select * from stock order by shop",
    "drop function spread cascade",
  ]);
});

t.test("a function's cursor is found in a transaction on several shards", async (t) => {
  await twins.same(t, [
    `create function open_for(wanted int, opened refcursor) returns refcursor language plpgsql as $$ begin
       open opened for select count from stock where shop = wanted;
       return opened;
     end $$`,
  ]);
  t.equal(await twins.errorsOf("select quorate.shard_function('open_for(int, refcursor)', 'wanted')"), "");
  const shops = [1, 2, 3, 4, 5, 6];
  await twins.same(
    t,
    [
      "begin",
      "update stock set count = shop * 10",
      ...shops.map((shop) => `select open_for(${shop}, 'it''s ${shop}')`),
      ...shops.map((shop) => (shop % 2 ? `fetch all "it's ${shop}"` : bound(`fetch all "it's ${shop}"`))),
      ...shops.map((shop) => `close "it's ${shop}"`),
      `fetch "it's 1"`,
      "rollback",
    ],
    1,
  );
  for (const step of ["begin", "select open_for(1, 'twice')", "select open_for(2, 'twice')"]) {
    t.equal(await twins.errorsOf(step), "");
  }
  t.match(
    await twins.errorsOf("fetch twice"),
    /C0A000.*on several shards/,
    "one name on two shards is ambiguous",
  );
  await twins.errorsOf("rollback");
});

t.test("the map leaves out the routines only while they are unchanged", async (t) => {
  const client = await twins.client();
  t.teardown(() => client.end());
  let known: string | null = null;
  const sendsRoutines = async (step: string): Promise<boolean> => {
    await client.query(step);
    const { rows } = await client.query("select quorate.map_changes(0, $1) as map", [known]);
    known = rows[0].map.routinesHash;
    return "routines" in rows[0].map;
  };
  for (const step of [
    "create schema tools",
    "create function twice(int) returns int return $1 * 2",
    "alter function twice stable",
    "select quorate.shard_function('twice(int)', '$1')",
    "create or replace function twice(n int) returns int stable return $1 * 2",
    "alter function twice rename to doubled",
    "alter function doubled set schema tools",
    "alter schema tools rename to kit",
    "drop function kit.doubled",
  ]) {
    t.ok(await sendsRoutines(step), step);
  }
  t.notOk(await sendsRoutines("create table shelves (id int)"));
});

t.test("the size of a table that the transaction has created or renamed covers all shards", async (t) => {
  await twins.same(t, ["begin; create table crates (shop int not null, label text)"]);
  t.equal(await twins.errorsOf("select quorate.shard_table('crates', 'shop')"), "");
  await twins.same(t, [
    "insert into crates select n, repeat('x', 1000) from generate_series(1, 300) n",
    "select pg_relation_size('crates') > 300000",
    "commit",
    "begin; alter table crates rename to boxes",
    "select pg_relation_size('boxes') > 300000",
    "rollback",
  ]);
});

t.test("a password is hashed with the session's scram_iterations", async (t) => {
  await Promise.all(twins.servers.map((server) => server.sql("alter role app createrole")));
  t.equal(await twins.errorsOf("set scram_iterations = 5000"), "");
  t.equal(await twins.errorsOf("create role clerk password 'secret'"), "");
  const [first, ...others] = await Promise.all(
    twins.servers.map((server) => server.sql("select rolpassword from pg_authid where rolname = 'clerk'")),
  );
  t.match(JSON.stringify(first), /SCRAM-SHA-256\$5000:/);
  t.same(others, [first, first], "all shards have the same verifier");
});
