// needs: postgres
/** Statements that need rows of several shards are answered, message by message, as one PostgreSQL answers them. */
import { codeOf, poll } from "@quorate/common";
import { test } from "tap";
import { Prepared } from "../src/backend/prepared.ts";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { RawClient, type Received, readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const { parse, bind, describe, execute, sync, query } = wire;

/** A query, or messages that end with one Sync. */
type Step = string | readonly Buffer[];

const schema = `
  create type mood as enum ('sad', 'glad'); create domain positive as int not null check (value > 0);
  create table customers (id int primary key, name text, country text, mood mood);
  create table orders (customer bigint, id positive, total numeric, part text, took interval, weight real, tags text[],
    primary key (customer, id));
  create table parts (code text primary key, price int, rights aclitem[]);
  create table archive (customer int, id int, total numeric, primary key (customer, id));
  create table countries (code text primary key, name text);
  create text search configuration own (copy = english); create table queries (q tsquery);
  create table single (n int); create schema far; create table far.notes (customer int, note text);
  create view totals as select customer, sum(total) as total from orders group by 1;
  create view biggest with (security_barrier) as select name from customers where id > 3 order by id desc limit 3;
  create function limit_of() returns int stable language sql as 'select max(n) from single';
  create function doubled(n bigint) returns bigint immutable language plpgsql as 'begin return 2 * n; end'`;
const placing = `
  select quorate.shard_table('customers', 'id'), quorate.shard_table('orders', 'customer'), quorate.shard_table('parts', 'code'),
    quorate.shard_table('archive', 'customer'), quorate.reference_table('countries'), quorate.place_schema('far', 's3'),
    quorate.reference_table('queries')`;
const filling = `
  insert into countries values ('de', 'Germany'), ('fr', 'France'), ('it', 'Italy');
  insert into customers select n, 'c' || n, (array['de', 'fr', null])[1 + n % 3], (array['sad', 'glad']::mood[])[1 + n % 2]
    from generate_series(1, 12) n;
  insert into orders select 1 + n % 10, n, n * 1.5, 'p' || n % 5, n * interval '1 hour', n / 4.0, array['t' || n % 3]
    from generate_series(1, 60) n;
  insert into parts select 'p' || n, n * 10, '{app=r/app}' from generate_series(0, 3) n;
  insert into queries values ('');
  insert into single values (3), (7); insert into far.notes values (1, 'one'), (2, 'two'), (99, 'none');
  grant select on totals, biggest to clerk`;

const run = (sql: string, ...values: string[]): Step => [
  parse("", sql),
  bind("", "", values),
  describe("P", ""),
  execute(""),
  sync(),
];
const undone = (...steps: Step[]): Step[] => ["begin", ...steps, "table archive order by 1, 2", "rollback"];

const reads: Record<string, readonly Step[]> = {
  "rows of each shard": [
    "select * from customers",
    "select from orders; select o from orders o where id < 4; select * from parts",
    run(
      "select id, total, $2::text from orders where customer = any($1) and total > $3",
      "{1,2,3}",
      "x",
      "20",
    ),
    "select name, total from customers c left join orders o on o.customer = c.id and o.id < 9",
    "select customer, count(*), rank() over (partition by customer) from orders group by 1 having count(*) > 1",
    "select id from customers union all select customer from orders where id < 5",
    "select count(distinct n) from (select now() n from customers) s",
    "select 1 / (id - 5) from customers order by 1",
    "select nothing from customers",
  ],
  "sorted tops": [
    "select id, total from orders order by total desc limit 5 offset 2",
    run("select id from orders order by part, id limit $1 offset $2", "3", "11"),
    "select id from orders order by id limit 9223372036854775807 offset 58",
    ...["select id from orders order by id limit null offset 57", "select id from orders limit 1 offset -1"],
    "select part from orders order by 1 fetch first 1 row with ties",
    "select distinct part from orders order by 1 limit 3; select distinct on (part) part, id from orders order by 1, 2 desc",
    "select id + limit_of() from orders order by total limit 2",
    "select generate_series(1, 3), id from orders order by id limit 7",
    "select id, 'own'::regconfig from customers order by 1",
    "select id, q, array[q] from customers, queries order by 1 limit 5",
  ],
  "nearest neighbours and ranks": [
    "select id from orders order by point(id, 0) <-> (select point(max(id) + 0.2, 0) from customers) limit 4 offset 1",
    "select id, 1 - (point(id, 0) <-> (select point(price + 0.2, 0) from parts where code = 'p2')) from orders " +
      "order by point(id, 0) <-> (select point(price + 0.2, 0) from parts where code = 'p2') limit 3",
    "select id + limit_of(), point(id, 0) <-> (select point(max(n) + 0.2, 0) from single) d from orders order by d limit 3",
    "select id from orders order by point(id, 0) <-> (select point(id, 0) from customers) limit 3",
    "select id from orders order by point(id, 0) <-> (select point(id, 0) from customers where id < 0), id limit 3",
    "select customer from orders group by 1 order by point(sum(id), 0) <-> (select point(count(*), 0) from parts) limit 3",
    "select c.id, n.id from customers c, lateral (select id from orders " +
      "order by point(id, 0) <-> (select point(min(price) + c.id + 0.2, 0) from parts) limit 1) n order by 1",
    "select id, row_number() over (order by total desc) from orders order by total desc limit 4 offset 3",
    "select part, rank() over w, dense_rank() over w from orders window w as (order by part) order by part limit 4 offset 22",
    "select id, rank() over (order by id), percent_rank() over (order by id) from orders order by id limit 3",
    "select id, lead(id, 20) over (order by id) from orders order by id limit 3",
    "select id, rank() over (order by id desc) from orders order by id limit 3",
  ],
  aggregates: [
    "select count(*), sum(id), sum(customer), avg(id), avg(total), min(part), max(tags), avg(took), avg(weight), bool_or(id > 59) from orders",
    "select count(*), sum(id), avg(total), max(id), count(distinct part) from orders where id < 0",
    "select part, count(*) filter (where id > 9), count(distinct customer), string_agg(distinct tags[1], '') from orders group by 1 order by 1",
    "select part, count(distinct customer) from orders group by rollup (part, id % 2) order by 1, 2",
    "select country, mood, count(*), grouping(mood) from customers group by cube (1, 2) order by 1, 2, 4, 3",
    "select c.name, sum(o.total) + limit_of() from customers c join orders o on o.customer = c.id group by c.id order by 2 desc limit 3",
    "select percentile_disc(0.5) within group (order by id), stddev(total), array_agg(id order by id desc) from orders",
    "select (select max(o.id) from countries limit 1) from orders o",
    "select id % 3 + 1, 3, sum(id % 3), grouping(id % 3), (select part) from orders group by id % 3, 2, part having id % 3 < count(*)",
    "select unnest(tags), count(*) from orders group by 1 order by 1",
    "select id, sum(total) over (order by id rows 2 preceding) from orders order by id limit 4",
  ],
  "what only looks as if each shard could answer it": [
    "select o.customer, count(*) from customers c left join orders o on o.customer = c.id and o.id < 3 group by 1",
    "select n.name, c.id from countries n left join customers c on c.country = n.code",
    "select name from countries n where not exists (select from customers where country = n.code)",
    "select k, o.id from (values (1), (50)) v (k) left join orders o on o.customer = k",
    "select id, (select count(*) from orders o where o.customer = c.id and c.id = 5) from customers c",
    "select id from customers where id not in (select customer from orders)",
    "select count(*) from customers a join customers b on a.id = b.id + 1",
  ],
  "joins and subqueries": [
    "select o.id, p.price, n.name from orders o join parts p on p.code = o.part join customers c on c.id = o.customer " +
      "left join countries n on n.code = c.country where p.price > 10 and o.id < 20",
    "select * from parts p full join (select part code, count(*) from orders group by 1) o using (code)",
    "select j from (customers natural join (select customer id, total from orders where id < 4) o) j",
    "select c.id, l.* from customers c left join lateral (select id from orders where customer = c.id order by total limit 1) l on true",
    "select id from orders where total > (select avg(total) from orders) and exists (select from parts where price = 30)",
    "select id from orders where customer = (select min(n) from single) and id < (select max(id) from customers where id < (select 9 from parts limit 1))",
    "select id from orders where customer = (select id from customers)",
    "select id from orders where id = any (array(select price from parts)) and array[part] < array(select code from parts order by 1 desc)",
    "select s from (select id, row(name, 1) from customers) s",
    "select name, note, n from customers c join far.notes on customer = id left join single on n = id + 2",
    "select * from single, far.notes; select relname, count(*) from pg_class, customers where relname = 'parts' group by 1",
    "select id from customers except select customer from orders intersect select 3",
    "with recursive chain (id) as (select 1 union select c.id from customers c, chain where c.id = chain.id * 2) table chain",
    "with t as (select * from totals), u as (select avg(total) a from t) select customer from t, u where total > a",
    "select * from totals where total > 280; select doubled(customer) from orders where doubled(id) < 9",
  ],
  "the rights of a view's owner": [
    ...["set role clerk", "select max(total) from totals", "table biggest", "select count(*) from orders"],
    ...["select from totals, customers", "reset role"],
  ],
  "temporary tables": [
    'create temp table wanted as select id, name collate "C", mood from customers where id % 4 = 0',
    "select w.name, w.mood, count(*) from wanted w join orders o on o.customer = w.id group by 1, 2",
    "with big as (select max(id) m from orders) insert into wanted select m, 'big', 'sad' from big returning id",
    "with a as materialized (select id from customers where id < 3) insert into wanted select 100 * c.id + a.id from customers c, a where c.id > 10 returning id",
    "with a as materialized (select id from customers where id < (select min(id) + 2 from orders)) insert into wanted " +
      "select 100 * c.id + a.id from customers c, a where c.id > (select max(id) - 50 from orders) returning id",
    "select id into temp more from customers where id not in (select id from wanted); table more",
    "drop table wanted, more",
  ],
  "cursors and portals": [
    ...["begin", "declare a scroll cursor for select id from orders order by id", "fetch 2 a"],
    ...["declare b cursor for select count(*) from customers", "delete from orders", "savepoint s"],
    ...[
      "select 1 / (id - id) from customers",
      "rollback to s",
      "fetch last a",
      "fetch backward 2 a",
      "fetch b",
      "rollback",
    ],
    ...[
      "declare h cursor with hold for select id from customers order by 1",
      "fetch 2 h",
      "fetch h; close h",
    ],
    [
      parse("", "select id from customers order by 1"),
      bind("p", ""),
      execute("p", 5),
      execute("p", 5),
      execute("p", 5),
      sync(),
    ],
    [
      parse("", "select 1 from orders"),
      bind("", ""),
      execute("", 59),
      execute("", 0),
      execute("", 0),
      sync(),
    ],
    [parse("", "select 1 from parts"), bind("", ""), execute(""), execute(""), sync()],
    "prepare top (int) as select id from orders order by id limit $1; execute top (2); deallocate top",
    "copy (select part, count(*) from orders group by 1 order by 1) to stdout",
  ],
  "cursors and portals that are open on each shard": [
    "begin; set local quorate.push_down = on; set local quorate.staged_limit = '1kB'; update customers set name = repeat('n', 200)",
    ...["declare a no scroll cursor for select 0 * id from orders", "fetch 0 a", "fetch absolute 0 a"],
    ...[
      "delete from orders",
      "fetch a",
      "move 0 a",
      "fetch 25 a",
      "move 3 a",
      "fetch relative 9 a",
      "savepoint s",
    ],
    ...["prior", "0", "absolute 38", "first", "last", "relative -1", "backward all"].flatMap((each) => [
      ...["declare b no scroll cursor for select name from customers", "move 4 b"],
      ...[`fetch ${each} b`, "rollback to s"],
    ]),
    ...["declare a cursor for select 2", "rollback to s", "move absolute 41 a", run("fetch backward -2 a")],
    ...[
      [describe("P", "a"), execute("a", 4), sync()],
      "fetch all a",
      "move 0 a",
      "fetch 0 a",
      "fetch relative 2 a",
    ],
    ...["close a", "declare a no scroll cursor for select 0 * id from orders", "move all a", "rollback"],
    "begin; set local quorate.push_down = on; set local quorate.staged_limit = '1kB'",
    [parse("", "select 0 * id from orders where id > $1"), bind("p", "", ["10"]), describe("P", "p"), sync()],
    [execute("p", 49), execute("p", 1), execute("p", 1), execute("p", 0), wire.closePortal("p"), sync()],
    [bind("p", "", ["59"]), execute("p", 2), sync()],
    [bind("p", "", ["0"]), execute("p", 2), sync()],
    "rollback",
    ...["csv, header", "binary"].map(
      (format) => `copy (select 1 from orders where id > 3) to stdout (format ${format})`,
    ),
    "copy (select 1 from orders where false) to stdout (format csv, header)",
    [parse("", "copy (select 1 from orders) to stdout"), bind("", ""), sync()],
  ],
  "its own transaction's rows": [
    ...["begin", "insert into customers values (20), (21), (22)", "select count(*), max(id) from customers"],
    ...["select id from customers where id > 19", "rollback"],
  ],
};

const writes: Record<string, readonly Step[]> = {
  "INSERT … SELECT": [
    ...undone("insert into archive select customer, id, total from orders where id < 20 returning id"),
    ...undone(
      "insert into archive select id, customer, (select max(price) from parts) from orders where id < 9",
    ),
    ...undone("insert into archive select customer, id from orders order by id limit 3"),
    ...undone("insert into archive values ((select max(id) from orders), 1)"),
    ...undone("insert into single select count(*) from orders returning n"),
    ...undone("insert into far.notes select id, name from customers, single where id = n returning *"),
    ...undone("insert into countries select code, code from parts", "select count(*) from countries"),
  ],
  "writes in WITH": [
    ...undone(
      "with changed as (update orders set total = 0 where id < 9 returning id) select (select sum(total) from orders), * from changed",
    ),
    ...undone(
      "with moved as (delete from orders where id < 9 returning *) insert into archive select customer, id, total from moved",
      "select count(*) from orders",
    ),
    ...undone(
      "with c as (insert into customers values (40), (41), (42) returning id), s as (insert into single select count(*) from c), " +
        "n as (insert into far.notes select id from c) insert into archive select id + 1, id from c returning customer",
      "select * from single, far.notes",
    ),
    ...undone(
      "with top as materialized (select id from orders order by id limit 3), gone as (delete from customers where id in (table top) returning id) " +
        "insert into single select sum(id) from gone, top using_top (t) returning n",
    ),
    ...undone(
      "with a as (insert into archive select customer, id from orders where id < 5) select count(*) from archive",
    ),
  ],
  "sources that one shard computes for all": [
    ...undone(
      "delete from customers where country in (select code from countries order by 1 limit 1) returning id",
    ),
    ...undone(
      "with gone as (delete from orders where id in (select id from orders order by random() limit 7) returning 1) select count(*) from gone",
    ),
    ...undone(
      "create temp table doomed as select 2 as id union select 3",
      "with gone as (delete from customers c using doomed d where d.id = c.id returning name) table gone",
    ),
    ...undone(
      "insert into archive select customer, id from orders where total > (select avg(total) from orders) + 40",
    ),
  ],
  "UPDATE, DELETE and MERGE": [
    ...undone(
      [
        parse("", "with d as (delete from orders returning id) select count(*) from d"),
        bind("p", ""),
        describe("P", "p"),
        sync(),
      ],
      "select count(*) from orders",
      [execute("p"), sync()],
      "select count(*) from orders",
    ),
    ...undone(
      run(
        "update orders o set total = p.price from parts p where p.code = o.part and o.id < $1 returning id, total",
        "9",
      ),
    ),
    ...undone("update orders set total = (select max(total) from orders) where customer = 2 returning total"),
    ...undone(
      "delete from orders where id in (select id from orders order by total desc limit 4) returning id",
    ),
    ...undone("delete from customers using single where id = n returning id"),
    ...undone("update single set n = (select count(*) from orders where customer = n) returning n"),
    ...undone(
      "insert into archive values (1, 1, 0), (2, 1, 0)",
      "merge into archive a using (values (1, 5), (3, 6), (4, 7), (5, 8)) v (k, t) on a.customer = v.k " +
        "when matched then update set total = t when not matched then insert values (k, 1, t) when not matched by source then delete",
      "merge into archive a using (values (3, 0), (4, 0), (6, 1)) v (k, t) on a.customer = k when not matched and 1 / t > 0 then insert values (k, 1)",
      "merge into archive a using totals t on a.customer = t.customer when not matched then insert values (t.customer, 2)",
    ),
    ...undone(
      "select id from customers where id in (1, 2, 3) order by id for update",
      "select id from customers for share",
    ),
  ],
};

/** Types have other oids. If a piece fails, nothing has described the rows yet. */
function comparable(received: readonly Received[], step: Step): string[] {
  const all = readable(received)
    .map((each) => each.replace(/:\d{5,}/g, ""))
    .filter((each, at, others) => !(each.startsWith("T ") && others[at + 1]?.startsWith("E ")));
  const rows = all.filter((each) => each.startsWith("D ")).sort();
  const isOrdered = /order by [^)]*$|fetch/.test(typeof step === "string" ? step : step.join(""));
  return isOrdered ? all : all.map((each) => (each.startsWith("D ") ? (rows.shift() as string) : each));
}

test("statements over several shards", async (t) => {
  const { servers, raw, client, onEach } = await startShards(t, { shards: 3 });
  await servers[0]?.sql("create database plain owner app");
  const socket = `${servers[0]?.socketDirectory}/.s.PGSQL.5432`;
  const [plain, sharded] = [await RawClient.login(socket, { user: "app", database: "plain" }), await raw()];
  t.teardown(() => [plain, sharded].forEach((each) => void each.close()));
  const answer = async (to: RawClient, step: Step): Promise<string[]> => {
    to.send(...(typeof step === "string" ? [query(step)] : step));
    return comparable(await to.until(1), step);
  };
  const errorsOf = async (to: RawClient, step: Step) =>
    (await answer(to, step)).filter((each) => each.startsWith("E"));
  t.same(
    await errorsOf(sharded, `${schema}; ${placing}; create role clerk; grant clerk to app; ${filling}`),
    [],
  );
  t.same(await errorsOf(plain, `${schema}; ${filling}`), []);
  t.notOk((await onEach("select count(*)::int from customers")).includes(0), "each shard has rows");

  for (const pushing of ["off", "on"]) {
    await answer(sharded, `set quorate.push_down = ${pushing}`);
    for (const [name, steps] of Object.entries({ ...reads, ...writes })) {
      await t.test(`${name}, with push_down ${pushing}`, async (t) => {
        for (const step of steps) {
          const [found, wanted] = await Promise.all([answer(sharded, step), answer(plain, step)]);
          t.same(found, wanted, typeof step === "string" ? step : step.join("").replace(/[^ -~]+/g, " "));
        }
      });
    }
  }

  const app = await client();
  const explained = async (sql: string): Promise<string> =>
    (await app.query(`explain (analyze, costs off, timing off, buffers off) ${sql}`)).rows
      .map(Object.values)
      .join("\n");
  const stagedRows = async (sql: string): Promise<number[]> =>
    [...(await explained(sql)).matchAll(/Staged as \w+, from .*: rows=(\d+)/g)].map(([, rows]) =>
      Number(rows),
    );

  await t.test("shards do the work that they can", async (t) => {
    t.same(
      await stagedRows("select count(*), avg(total) from orders o join customers c on c.id = o.customer"),
      [3],
    );
    t.same(await stagedRows("select id from orders order by total limit 2"), [6]);
    t.same(await stagedRows("select id + limit_of() from orders order by total limit 2"), [6]);
    t.same(await stagedRows("select rank() over (order by total) from orders order by total limit 2"), [6]);
    t.same(
      await stagedRows(
        "select id from orders order by point(id, 0) <-> (select point(max(id), 0) from customers) limit 2",
      ),
      [3, 1, 6],
    );
    t.same(
      await stagedRows(
        "select count(*) from customers c where exists (select from orders where customer = c.id)",
      ),
      [3],
    );
    t.same(
      await stagedRows("select from orders o join parts p on code = part where o.id < 5 and price = 10"),
      [4, 1],
    );
    t.same(
      await stagedRows("select count(*) from orders where customer in (1, 2)"),
      [2],
      "only their shards are asked",
    );
    t.same(
      await stagedRows("select count(*) from orders where total > (select avg(total) from orders)"),
      [3, 1, 3],
    );
    t.same(
      await stagedRows(
        "select from orders o left join parts p on code = part join customers c on c.name = p.code where part = 'p1'",
      ),
      [12, 1, 12],
    );
    t.same(
      await stagedRows("select from orders o join customers c on c.id = o.id::bigint where o.id::bigint = 7"),
      [1, 1],
    );
    t.same(
      await stagedRows("select from orders where id = any (array(select price from parts)) order by id"),
      [4, 4, 3],
    );
    t.match(await explained("select count(*) from orders"), /^Pieces Time: [\d.]+ ms$/m);
    await app.query("set quorate.push_down = off");
    t.same(await stagedRows("select count(*) from orders where id < 5"), [60], "control: pulled");
    await app.query("reset quorate.push_down");
    t.match(
      (await app.query("explain (format json) select max(id) from orders")).rows[0]["QUERY PLAN"][0].Pieces,
      [{ Name: "piece1" }],
    );
  });

  await t.test("what a small read costs", async (t) => {
    const onBoth = (sql: string) => Promise.all([answer(sharded, sql), answer(plain, sql)]);
    const requests = t.capture(ShardSession.prototype, "request", ShardSession.prototype.request);
    const parses = t.capture(Prepared.prototype, "add", Prepared.prototype.add);
    /** The fewest requests to each shard in any run, because a late snapshot repeats some, and how often the rest was parsed. */
    const costOf = async (sql: string, runs = 12): Promise<[string, number]> => {
      const trips: string[] = [];
      parses();
      for (let count = 0; count < runs; count++) {
        requests();
        t.same(await answer(sharded, sql), await answer(plain, sql));
        trips.push(
          requests()
            .map(({ receiver }) => (receiver as ShardSession).shard)
            .sort()
            .join(" "),
        );
      }
      const texts = parses().map(({ args }) => String(args[0].statement.body));
      const rests = texts.filter((text) => text.includes("quorate: the rest")).length;
      return [trips.sort((one, other) => one.length - other.length)[0] ?? "", rests];
    };
    const [one, top] = [
      "select * from orders where total = 3",
      "select * from orders order by total desc limit 20",
    ];
    t.same(await costOf(one), ["s1 s2 s3", 0]);
    t.same(await costOf("select * from orders order by id desc limit 20"), ["s1 s2 s3", 0]);
    t.same(await costOf("select count(*), max(id) from orders"), ["s1 s2 s3", 0]);
    t.same(await costOf("select * from orders where total = 6", 1), ["s1 s2 s3", 0], "with another literal");
    t.equal((await costOf(top))[0], "s1 s1 s2 s3");
    await onBoth("begin");
    t.same(await costOf(one), ["s1 s1 s2 s2 s3 s3", 0]);
    t.equal((await costOf(top))[0], "s1 s1 s1 s2 s2 s3 s3");
    await onBoth("commit");
    for (const [from, to] of [
      ["part", "piece"],
      ["piece", "part"],
    ]) {
      await onBoth(`alter table orders rename ${from} to ${to}`);
      await costOf(top, 3);
    }
  });

  await t.test("what is staged has a bound, and what is passed on has none", async (t) => {
    const wide = "select repeat(part, 500), n from orders, generate_series(1, 100) n";
    await app.query("set quorate.staged_limit = '1MB'");
    await t.rejects(app.query(`${wide} order by total`), {
      code: "53400",
      detail: /"orders"/,
      hint: /staged_limit/,
    });
    t.equal((await app.query(wide)).rowCount, 6000);
    t.equal((await app.query(`${wide} order by n`)).rowCount, 6000, "the gateway merges by an integer");
    await answer(sharded, "set quorate.staged_limit = '1MB'");
    const endsOf = async (...steps: Step[]): Promise<string[]> => {
      const all: string[] = [];
      for (const step of ["begin", ...steps, "rollback"]) {
        all.push(...(await answer(sharded, step)).filter((each) => /^(E|C (COPY|SELECT|MOVE))/.test(each)));
      }
      return all.map((each) => each.replace("\0", ""));
    };
    t.same(await endsOf(`copy (${wide}) to stdout`), ["C COPY 6000"]);
    t.same(await endsOf([parse("", wide), bind("p", ""), execute("p", 5990), execute("p", 99), sync()]), [
      "C SELECT 10",
    ]);
    t.same(await endsOf(`declare c no scroll cursor for ${wide}; move all c`), ["C MOVE 6000"]);
    t.same(
      await endsOf(
        `set transaction isolation level repeatable read; declare c cursor for ${wide}; move all c`,
      ),
      ["C MOVE 6000"],
    );
    t.match(await endsOf(`declare c scroll cursor for ${wide}`), [/C53400/], "control");
    const inFunction = "do $$ declare c refcursor := 'c'; begin move c; end $$";
    t.match(await endsOf(`declare c no scroll cursor for ${wide}`, inFunction), [/C0A000/]);
    for (const opening of [
      "declare c cursor for table orders",
      "declare c no scroll cursor for table orders",
      "set transaction isolation level repeatable read; declare c cursor for table orders",
      [parse("", "table orders"), bind("c", ""), execute("c", 1), sync()],
    ]) {
      t.same(await endsOf(opening, inFunction), [], "a function reads one that fits");
    }
    t.same(await endsOf("savepoint s", `declare c cursor for ${wide}; move all c`, "release s"), [
      "C MOVE 6000",
    ]);
    t.match(await endsOf(`declare c cursor for ${wide} order by n`), [/C53400/]);
    t.match(await endsOf("declare c cursor for table orders\n/* quorate: may stay whole */"), [/C0A000/]);
    await answer(sharded, "reset quorate.staged_limit");
    await app.query("reset quorate.staged_limit; set work_mem = '64kB'");
    t.equal((await app.query(`${wide} order by total`)).rowCount, 6000, "control");
    await app.query("reset work_mem");
  });

  await t.test("a read that somebody ends isn't repeated", async (t) => {
    const reading = app.query("select pg_sleep(60), count(*) from customers").catch(codeOf);
    const ending =
      "select count(pg_terminate_backend(pid))::int from pg_stat_activity where wait_event = 'PgSleep'";
    await poll(async () => (await onEach(ending)).includes(1), { what: "its rest", timeoutMs: 30_000 });
    t.equal(await reading, "08006");
  });

  await t.test("refusals", async (t) => {
    for (const sql of [
      "select from (select id from orders order by id for update) s limit 1",
      "create temp table if not exists gone as with d as (delete from orders returning id) table d",
      "delete from orders where ctid not in (select ctid from orders order by id limit 1)",
      "delete from orders o where id in (select id from orders where part = o.part order by random() limit 1)",
      "delete from orders using unnest(array[random()]) r where weight < r",
      "merge into archive a using orders o on a.id = o.id when not matched then insert values (o.customer, o.id)",
      "with gone as (delete from orders returning id) insert into countries select id from orders",
    ]) {
      await t.rejects(app.query(sql), { code: "0A000", hint: /./ }, sql);
    }
  });

  await t.test("no client gets at the pieces", async (t) => {
    const values = ["table biggest", "s2", "1", "1", "", "{}", "0", "{}"];
    const types = [25, 25, 20, 20, 17, 1009, 20, 1009];
    await answer(sharded, "set quorate.shard = s1");
    const asked = async (text: string) =>
      (await errorsOf(sharded, [parse("", text, types), bind("", "", values), execute(""), sync()])).join();
    t.match(await asked("SELECT quorate.pieces()"), /0A000/);
    t.match(await asked("SELECT  quorate.pieces()"), /42501/);
    await answer(sharded, "reset quorate.shard");
    await t.rejects(app.query("select from orders where customer = 1\n/* quorate: the rest 1 1 */"), {
      code: "55000",
    });
  });

  t.same(await onEach("select count(*)::int from pg_stat_activity where state like 'idle in%'"), [0, 0, 0]);
});
