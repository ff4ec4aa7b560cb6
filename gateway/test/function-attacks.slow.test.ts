// needs: postgres
/** What a review of functions that read all shards has found. */
import { poll } from "@quorate/common";
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";
import { bound, startTwins } from "./lib/twins.ts";

const schema = `
  create table orders (customer int primary key, name text, span interval);
  create schema other; create table other.notes ();
  create function total() returns bigint stable language sql as 'select sum(customer) from orders'`;
const placing = "select quorate.shard_table('orders', 'customer')";
const filling = "insert into orders select n, E'a\\\\b', '-1 day -2 hours' from generate_series(1, 30) n";

const assign = (type: string, value: string): string =>
  `do $$ declare x ${type}; begin x := ${value}; raise notice '%', x; end $$`;

test("functions that read several shards", async (t) => {
  const { same, errorsOf, servers, raw } = await startTwins(t);
  await same(t, [schema]);
  t.equal(await errorsOf(placing), "");
  await same(t, [filling]);

  await t.test("values mean the same under other settings", async (t) => {
    await same(t, [
      `create function spans(n interval) returns bigint language plpgsql as $$ begin
         return (select count(*) from orders where span = n and span = '-1 day -2 hours'); end $$`,
      `create function of_table(r regclass) returns bigint set search_path = other, public language sql as
         'select count(*) from public.orders where r is not null'`,
      "begin; set local intervalstyle = sql_standard",
      ...Array.from({ length: 7 }, () => "select spans('-1 day -2 hours')"),
      ...["commit", "select spans('-1 day -2 hours')", "select of_table('other.notes')"],
      `create function slashes() returns bigint language plpgsql as $$ begin
         return (select count(*) from orders where name = E'a\\\\b'); end $$`,
      "create function old_slashes() returns bigint set standard_conforming_strings = off return slashes()",
      "select slashes()",
    ]);
    t.match(await errorsOf("select old_slashes()"), "|CQR012|");
  });

  await t.test("a setting that a procedure has reset", (t) =>
    same(t, [
      "set app.tenant = 'a'; set bytea_output = escape",
      `do $$ begin reset app.tenant; reset bytea_output; commit; raise notice '%', (select count(*) from orders
         where current_setting('app.tenant') = '' and format('%s', int4send(customer)) like '_x%'); end $$`,
    ]),
  );

  await t.test("an assignment is no explicit cast", async (t) => {
    await same(t, [
      "create domain short as varchar(2)",
      "create function longest() returns short language sql as 'select max(name) from orders'",
      assign("varchar(3)", "(select max(name) from orders)"),
      assign("char(5)", "(select max(name) from orders)"),
      assign("numeric(5, 1)", "(select avg(customer) from orders)"),
      assign("int", "(select max(customer)::text from orders)"),
      assign("text", "(select max(customer) from orders)"),
    ]);
    t.match(await errorsOf(assign("varchar(2)", "(select max(name) from orders)")), "|C22001|");
    t.match(await errorsOf("select longest()"), "|C22001|");
    t.match(await errorsOf(assign("varchar(2)[]", "array(select name from orders)")), "|CQR012|");
    t.match(await errorsOf(assign("int", "(select bit_or(customer::bit(5)) from orders)")), "|CQR012|");
  });

  await t.test("a row keeps the names of its columns", async (t) => {
    const asJson = (columns: string) =>
      assign("text", `(select to_json(q) from (select ${columns} from orders) q)`);
    await same(t, [
      asJson("count(*), max(name)"),
      assign("text", "(select count(*) from (select name, name from orders) q)"),
    ]);
    t.match(await errorsOf(asJson("count(*), count(name)")), "|CQR012|");
  });

  await t.test("a function would see a part of a write in WITH", async (t) => {
    const sql = "with gone as (delete from orders returning 1) select total() from gone";
    const inParts = [wire.parse("", sql), wire.bind("", "", []), wire.execute("", 1), wire.sync()];
    for (const step of [sql, inParts]) {
      await errorsOf("begin");
      t.match(await errorsOf(step), "|CQR012|");
      await errorsOf("rollback");
    }
    await same(t, ["begin", sql.replace("total()", "count(*)"), "select total()", "rollback"]);
  });

  await t.test("a plan that was made where its function couldn't ask", async (t) => {
    await same(t, ["create function counted() returns bigint language sql as 'select count(*) from orders'"]);
    t.match(await errorsOf("set local quorate.gather_in_functions = off; select counted()"), "|CQR012|");
    await same(t, ["select counted()"]);
  });

  await t.test("REPEATABLE READ without BEGIN", async (t) => {
    await errorsOf("set default_transaction_isolation = 'repeatable read'");
    await same(t, ["select total(), total()"]);
    await errorsOf("reset default_transaction_isolation");
  });

  await t.test("the domain of a parameter asks while other shards are being asked", async (t) => {
    await same(t, ["create domain small as int check (value < total())"]);
    t.match(await errorsOf(bound("select count(*) from orders where customer > $1::small", "3")), "|CQR012|");
    await same(t, ["select total()"]);
  });

  await t.test("a gateway doesn't keep all that a function says while other shards are slow", async (t) => {
    await same(t, [
      `create function floods() returns setof text language plpgsql as $$ begin
         begin perform max(1 / (customer - customer)) from orders; exception when division_by_zero then null; end;
         return query select repeat('x', 100000) from generate_series(1, 200); end $$`,
    ]);
    const holders = await Promise.all(servers.slice(1).map((each) => each.connect("", "app")));
    const flooded = await raw();
    t.teardown(() => Promise.all([flooded.close(), ...holders.map((each) => each.end())]));
    await Promise.all(
      holders.map((each) => each.query("begin; set local quorate.everywhere = on; lock orders")),
    );
    flooded.send(wire.query("select floods()"));
    const stateSql = "select max(wait_event) from pg_stat_activity where query = 'select floods()'";
    const settled = async (): Promise<boolean> => /^Client/.test(String(await servers[0]?.value(stateSql)));
    await poll(settled, { what: "the function's rows", timeoutMs: 20_000 });
    await new Promise((resolve) => setTimeout(resolve, 2_000));
    t.equal(await servers[0]?.value(stateSql), "ClientWrite");
    await Promise.all(holders.map((each) => each.query("rollback")));
    t.ok((await flooded.until(1)).length > 200, "all rows come afterwards");
  });
});

test("a late shard doesn't fail the transaction on a slow one", async (t) => {
  const { servers, client, onEach } = await startShards(t, { shards: 4 });
  const session = await client();
  await session.query(`${schema}; ${placing}; ${filling};
    create function slow(n int) returns int immutable language plpgsql as 'begin perform pg_sleep(0.05); return n; end';
    create function slowly() returns bigint language sql as 'select sum(slow(customer)) from orders'`);
  const keys = await onEach("select min(customer) from orders");
  const admin = await servers[1]?.connect("", "app");
  await admin?.query(`begin; set local quorate.stamp = 'hold ${(Date.now() + 600_000) * 1000}'; commit`);
  await admin?.end();
  await session.query(`update orders set name = '' where customer in (${keys[1]}, ${keys[2]})`);
  await session.query("begin; update orders set name = 'b'");
  t.same((await session.query("select slowly()")).rows, [{ slowly: "465" }]);
  await session.query("commit");
});
