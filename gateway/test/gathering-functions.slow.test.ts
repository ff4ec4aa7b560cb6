// needs: postgres
/** A function's SELECT reads all shards, and is answered as one PostgreSQL answers it. */
import { poll } from "@quorate/common";
import { test } from "tap";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const { parse, bind, execute, sync, query } = wire;

type Step = string | readonly Buffer[];

const schema = `
  create table orders (customer int, id int, total numeric, tenant text, primary key (customer, id));
  create table log (n numeric); create schema other; create table other.orders (customer int primary key);
  create view totals as select customer, sum(total) total from orders group by 1;
  create function total() returns numeric stable language sql as 'select sum(total) from orders';
  create function above(lowest numeric) returns bigint stable return (select count(*) from orders where total > lowest);
  create function top(n int) returns table (id int, total numeric) language sql as
    'select id, total from orders order by total desc limit n';
  create function report(tenants text[]) returns setof text language plpgsql as $$
    declare each record; unused record; ids int[]; begin
      for each in select customer, count(*) n from orders where tenant = any (tenants) group by 1 order by 1 loop
        ids := array(select id from orders where customer = each.customer and total > (select avg(total) from orders) order by 1);
        return next each.n || ids::text;
      end loop;
      return query execute 'select max(id)::text from orders where id < $1' using 7;
    end $$;
  create function opened() returns refcursor language plpgsql as $$
    declare c scroll cursor for select id from orders order by 1; begin c := 'c'; open c; return c; end $$;
  create function of_view() returns numeric language sql as 'select max(total) from totals';
  create function of_other() returns bigint language sql set search_path = other as 'select count(*) from orders';
  create function as_tenant(name text) returns bigint language plpgsql as $$
    begin perform set_config('app.tenant', name, true); return (select count(*) from orders); end $$;
  create function inverse(n int) returns numeric language sql as 'select max(1.0 / (customer - n)) from orders';
  create function swallows(n int) returns numeric language plpgsql as
    'begin return inverse(n); exception when others then return 0; end';
  create function with_rights() returns bigint security definer language sql as 'select count(*) from orders';
  create function clears() returns void language sql as 'delete from orders';
  create procedure keep() language plpgsql as 'begin insert into log select total(); commit; insert into log select above(5); end'`;
const placing =
  "select quorate.shard_table('orders', 'customer'), quorate.shard_table('other.orders', 'customer')";
const filling = `
  insert into orders select 1 + n % 6, n, n * 1.5, 't' || n % 3 from generate_series(1, 30) n;
  insert into other.orders select generate_series(1, 9);
  alter table orders enable row level security; create policy own on orders using (tenant = current_setting('app.tenant', true));
  grant select on totals, orders to clerk`;

const call = (value: string): Buffer[] => [bind("", "above", [value]), execute("")];

const scenes: Record<string, readonly Step[]> = {
  "kinds of functions": [
    "select total(), above(20), of_other(); select * from top(3); select report('{t1,t2}')",
    "select above(total) from orders where customer = 2 order by id",
    "select id from orders where total > total() / 20 order by 1",
    "do 'begin raise notice ''%'', (select count(*) from orders); end'",
    ...["call keep()", "select * from log"],
    ...["begin", "select opened()", "fetch last c", "fetch prior c", "commit"],
  ],
  "batches on the quick way": [
    [parse("above", "select above($1)"), ...call("1"), sync()],
    [...call("10"), ...call("20"), ...call("30"), sync()],
    ...["select above(1)", "select above(2)", "select above(3)"],
  ],
  transactions: [
    ...[
      "begin",
      "insert into orders select n, 100, 1000 from generate_series(1, 6) n",
      "select total()",
      "rollback",
    ],
    ...["begin isolation level repeatable read read only", "select total()", "select above(3)", "commit"],
    ...[
      "begin",
      "delete from orders where customer = 2",
      "savepoint s",
      "select inverse(2), inverse(3)",
      "rollback to s",
    ],
    ...["select total()", "insert into orders select 9, above(1)", "select total()", "rollback"],
  ],
  "in a write": ["begin", "update orders set total = total()", "select total()", "rollback"],
  "rights and settings": [
    ...[
      "set role clerk",
      "select total(), of_view()",
      "select as_tenant('t1'), as_tenant('t9')",
      "select of_other()",
    ],
    ...["reset role", "begin; set local role clerk; set local app.tenant = 't2'", "select total()", "commit"],
  ],
};

test("functions that read several shards", async (t) => {
  const { servers, raw, client, onEach } = await startShards(t, { shards: 3, config: { pool: { size: 2 } } });
  await servers[0]?.sql("create database plain owner app");
  const socket = `${servers[0]?.socketDirectory}/.s.PGSQL.5432`;
  const [plain, sharded] = [await RawClient.login(socket, { user: "app", database: "plain" }), await raw()];
  t.teardown(() => [plain, sharded].forEach((each) => void each.close()));
  // An error of another shard has no position, and only the function's context.
  const answer = async (to: RawClient, step: Step): Promise<string[]> => {
    to.send(...(typeof step === "string" ? [query(step)] : step));
    return readable(await to.until(1)).map((each) => each.replace(/^(E .*?\|M[^|]*).*/s, "$1"));
  };
  const errorsOf = async (to: RawClient, step: Step) =>
    (await answer(to, step)).filter((each) => each.startsWith("E"));
  t.same(
    await errorsOf(sharded, `${schema}; ${placing}; create role clerk; grant clerk to app; ${filling}`),
    [],
  );
  t.same(await errorsOf(plain, `${schema}; ${filling}`), []);

  for (const [name, steps] of Object.entries(scenes)) {
    await t.test(name, async (t) => {
      for (const step of steps) {
        const [found, wanted] = await Promise.all([answer(sharded, step), answer(plain, step)]);
        t.same(found, wanted, typeof step === "string" ? step : step.join("").replace(/[^ -~]+/g, " "));
      }
    });
  }

  await t.test("functions with another role, and those that write", async (t) => {
    for (const sql of ["set local role clerk; select with_rights() is null", "select clears()"]) {
      t.same(await errorsOf(sharded, `begin; ${sql}`), [], sql);
      await answer(sharded, "rollback");
    }
  });

  await t.test("refusals", async (t) => {
    for (const [sql, code] of [
      ["update orders set total = (select max(t.total) from top(1) t)", "QR012"],
      ["set local quorate.gather_in_functions = off; select total()", "QR012"],
      ["begin isolation level serializable read only deferrable; select total()", "0A000"],
      ["select swallows(2)", "22012"],
    ] as const) {
      t.match((await errorsOf(sharded, sql)).join(), `|C${code}|`, sql);
      await answer(sharded, "rollback");
    }
  });

  await t.test("more sessions than a pool has connections", async (t) => {
    const clients = await Promise.all(Array.from({ length: 6 }, () => client()));
    const totals = await Promise.all(
      clients.map(async (each) => (await each.query("select total()")).rows[0].total),
    );
    t.same(new Set(totals), new Set(["697.5"]));
  });

  await t.test("a function that waits for other shards can be cancelled", async (t) => {
    const holder = await servers[1]?.connect("", "app");
    t.teardown(() => holder?.end());
    await holder?.query("begin; set local quorate.everywhere = on; lock orders");
    t.match(
      (await errorsOf(sharded, "set local statement_timeout = 300; select total()")).join(),
      "|C57014|",
    );
    await holder?.query("rollback");
    t.same(await answer(sharded, "select total()"), await answer(plain, "select total()"));
  });

  const busy =
    "select count(*)::int from pg_stat_activity where usename = 'app' and datname = 'app' and state <> 'idle'";
  await poll(async () => (await onEach(busy)).every((count) => count === 0), {
    what: "idle shards",
    timeoutMs: 10_000,
  });
});
