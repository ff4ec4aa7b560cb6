// needs: postgres
/** CREATE TABLE AS, SELECT INTO and materialized views in a sharded database do what they do in a plain one. */
import path from "node:path";
import { runAsPostgres } from "@quorate/common";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";
import { bound, startTwins } from "./lib/twins.ts";

const schema = `
  create type mood as enum ('sad', 'glad');
  create table orders (customer int, id int, total numeric, mood mood, primary key (customer, id));
  create table countries (code text primary key); create table log (n int); create sequence counter;
  create schema far; create table far.notes (customer int, note text); create schema first;
  create function noted() returns int language sql as 'insert into public.log values (1) returning n';
  create function defines() returns int language plpgsql as 'begin create table sneaked (n int); return 1; end';
  create function counted() returns bigint language plpgsql as 'begin return (select count(*) from public.orders); end';
  create function who(int) returns text immutable language plpgsql
    as $$begin return current_user || ' ' || current_setting('search_path'); end$$;
  create function escapes(int) returns int immutable language plpgsql
    as $$begin if $1 = 2 then perform set_config('role', 'app', true); end if; return 1; end$$;
  create domain owners as int check (current_user = 'clerk');
  create function owned(int) returns owners[] immutable language plpgsql as 'begin return array[$1]; end'`;
const placing = `create role clerk; grant clerk to app;
  select quorate.shard_table('orders', 'customer'), quorate.reference_table('countries'), quorate.place_schema('far', 's3')`;
const filling = `
  insert into orders select 1 + n % 10, n, n * 1.5, 'glad' from generate_series(1, 40) n;
  insert into countries values ('de'), ('fr'); insert into far.notes values (1, 'one'), (2, 'two');
  grant create on schema public to clerk; grant select on orders to clerk`;

test("what a query fills", async (t) => {
  const { same, errorsOf, onEach, servers, gateway } = await startTwins(t);
  await same(t, [schema]);
  t.equal(await errorsOf(placing), "");
  await same(t, [filling]);

  await t.test("tables", async (t) => {
    await same(t, [
      "create table a as select * from orders; select * from a order by id",
      "select customer, sum(total), array_agg(distinct mood) into b from orders group by 1",
      "select * from b join orders using (customer) where id < 4 order by id",
      ...[1, 2, 3].map((key) =>
        bound(`create table c${key} (n) as select id from orders where customer = $1`, `${key}`),
      ),
      "select * from c1, c2, c3 order by 1, 2, 3",
      "create unlogged table d as table countries; create table e as select * from far.notes, d; select * from e order by 1, 3",
      "select 1 n into f union select id from orders; select count(*) from f",
      "create table g as select noted(), nextval('counter'); table log; table g; select nextval('counter')",
      "create table h as select noted(), count(*) from orders; table log; table h",
      "create table i as select 1 / (id - id) from orders with no data; table i",
      "create table if not exists a as select 1 / (id - id) from orders",
      "create table j as with gone as (delete from log returning n) select n, id from gone, orders; table log",
      "begin; create table gone as with w as (delete from orders where id > 9 returning id) table w",
      "select count(*) from gone; select count(*) from orders; rollback",
      "set search_path = first, public; create table orders as table orders; select count(*) from orders; drop table orders; reset search_path",
      "begin; insert into orders values (2, 99); create table k as table orders; select count(*) from k; rollback",
      "begin isolation level repeatable read; create table k as table orders; select count(*) from k, orders; commit",
      "do $$begin create table l as table countries; end$$; select * from l order by 1",
      "create table m as select o from orders o where id = 7; table m; select (m).o from m, orders where id = 1",
    ]);
    await same(
      t,
      ["create table a as table orders", "create table n as select 1 / (id - 7) from orders", "table n"],
      3,
    );
    t.same(await onEach("select pg_relation_size('a') > 0"), [true, false, false]);
  });

  await t.test("EXECUTE", async (t) => {
    await same(t, [
      "prepare p (int) as select id from orders where id < $1 -- few",
      "create table execute as execute p(2 + 3); select * from execute order by 1",
      "create temp table q (n) as execute p(3) with data; select * from q order by 1",
      bound("create table r as execute p(4)"),
      "select * from r order by 1; prepare w as delete from log",
    ]);
    await same(t, ["create table s as execute w", "create table s as execute nothing"], 2);
    t.equal(
      await errorsOf("create table s as execute p(4) with no data; select 1 / (count(*) = 0)::int from s"),
      "",
    );
  });

  await t.test("a function of the query reads all shards, and the transaction's own rows", (t) =>
    same(t, [
      "create table counts as select counted(); table counts",
      "begin; delete from orders where id < 9; create table fewer as select counted(); table fewer; rollback",
    ]),
  );

  await t.test("refusals", async (t) => {
    for (const [sql, code] of [
      ["create table x as table q", "0A000"],
      ["create table if not exists a as with w as (delete from orders returning id) table w", "0A000"],
      ["create table far.x as table orders", "0A000"],
      ["set local quorate.shard_by = customer; create table x as table orders", "0A000"],
      ["create table x as select defines()", "0A000"],
      ["create table x as with w as (delete from countries returning *) table w", "0A000"],
      ["explain analyze create table x as table orders", "0A000"],
      ["do $$begin create table x as table orders; end$$", "QR012"],
    ] as const) {
      t.match(await errorsOf(sql), code, sql);
    }
    t.equal(
      await errorsOf("create table far.x as table orders with no data; insert into far.x table orders"),
      "",
    );
  });

  await t.test("materialized views", async (t) => {
    const read = "select * from totals order by 1";
    await same(t, [
      `create materialized view totals as select customer, sum(total) from orders group by 1; ${read}`,
      "create materialized view if not exists totals as select 1 / (id - id) from orders",
      `create unique index on totals (customer); update orders set total = total + 1; ${read}`,
      ...["refresh materialized view totals", read, "delete from orders where id < 9"],
      ...[bound("refresh materialized view concurrently totals"), read],
      "select id, sum from orders join totals using (customer) order by 1",
      "select id, sum from orders join totals using (customer) where customer = 2 order by 1",
      "create materialized view far.top (n) as select max(sum), count(note) from totals, far.notes with no data",
      "refresh materialized view far.top; table far.top",
      "create materialized view own as table d; delete from d; refresh materialized view own; table own",
      "alter table orders rename total to amount; alter materialized view totals rename to sums",
      "begin; delete from orders where id < 20; refresh materialized view sums; select * from sums order by 1; rollback",
      "create policy known on d using (exists (select from sums)); drop policy known on d",
      "refresh materialized view sums with no data",
    ]);
    await same(
      t,
      ["table sums", "refresh materialized view concurrently sums", "refresh materialized view orders"],
      3,
    );
    t.match(await errorsOf("do $$begin refresh materialized view sums; end$$"), "QR012");
    const direct = await servers[0]?.connect("", "app");
    await t.rejects(async () => direct?.query("refresh materialized view sums"), { code: "0A000" });
    await direct?.end();
    await same(t, ["drop materialized view sums, own cascade"]);
  });

  await t.test("their queries run as their owners, on all shards", async (t) => {
    await same(t, [
      `set role clerk; create materialized view seen as select distinct who(id) from orders; table seen;
       create materialized view checked as select owned(id) from orders;
       create materialized view sly as select escapes(customer) from orders with no data; reset role`,
      "refresh materialized view seen; table seen; select who(1); refresh materialized view checked",
      "create materialized view mine as select count(*) from orders",
    ]);
    await same(
      t,
      [
        "refresh materialized view sly",
        "set local role clerk; refresh materialized view mine",
        "revoke select on orders from clerk; refresh materialized view seen",
        "select who(1)",
      ],
      3,
    );
  });

  await t.test("a dump makes and fills them again", async (t) => {
    await same(t, [
      "create materialized view kept as select customer, count(*) from orders group by 1; create index on kept (count)",
    ]);
    const from = `host=127.0.0.1 port=${gateway.port} user=app dbname=app`;
    const { stdout } = await runAsPostgres(path.join(await binDirectory(), "pg_dump"), [
      "--table=kept",
      from,
    ]);
    t.equal(await errorsOf(`drop materialized view kept; ${stdout.replace(/^\\.*/gm, "")}; reset all`), "");
    await same(t, [
      "select * from kept order by 1",
      "select indexdef from pg_indexes where tablename = 'kept'",
    ]);
  });

  t.equal(new Set(await onEach("select quorate.definitions_digest()")).size, 1, "the same definitions");
});
