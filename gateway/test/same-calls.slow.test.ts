// needs: postgres
/** A function that is declared to do the same on all shards writes each copy of a reference table, or fails. */
import { test } from "tap";
import { bound, startTwins } from "./lib/twins.ts";

const schema = `
  create table rates (code text primary key, rate numeric, at timestamptz default now());
  create table serials (id serial, n int); create table identities (id int generated always as identity, n int);
  create table orders (customer int); create table single (n int);
  create function put(text, numeric) returns numeric language sql
    as 'insert into rates values ($1, $2) on conflict (code) do update set rate = rates.rate + $2 returning rate';
  create procedure scale(factor int, inout total numeric) language plpgsql
    as 'begin update rates set rate = rate * factor; total := put(''z'', 1); end';
  create function run(sql text) returns void language plpgsql as 'begin execute sql; end';
  create function hide(sql text) returns void language plpgsql as 'begin execute sql; exception when others then end';
  create function undeclared() returns void language sql as 'delete from rates'`;
const placing = `
  select quorate.reference_table('rates'), quorate.reference_table('serials'), quorate.reference_table('identities'),
    quorate.shard_table('orders', 'customer'), quorate.shard_function('put(text, numeric)', null),
    quorate.shard_function('scale(int, numeric)', null), quorate.shard_function('run(text)', null),
    quorate.shard_function('hide(text)', null)`;

test("calls on all shards", async (t) => {
  const { same, errorsOf, onEach, client } = await startTwins(t);
  await same(t, [schema]);
  t.equal(await errorsOf(placing), "");
  const read = "select code, rate from rates order by 1";

  await same(t, [
    ...["select put('a', 1)", bound("select * from put($1, $2)", "b", "2"), "call scale(2, null)", read],
    "select put('c', (select max(rate) from rates)) as highest",
    "begin; insert into orders values (1), (2), (3); select put('d', 4); insert into single values (1); commit",
    `begin; select put('e', 5); ${read}; rollback; ${read}`,
    "select run('select undeclared()'), 1 where false",
  ]);
  await same(t, ["select run($$delete from rates; select 1 / 0$$)", read], 1);

  // In other statements the declaration doesn't count, and the function makes calls.
  await same(t, [
    ...["select put('x', 1), 2", "select count(put(code, 1)) from rates", read],
    `begin; select put('x', 1); select undeclared(); ${read}; rollback`,
  ]);

  const bodies = [
    ...["table orders", "insert into orders values (1)", "table single", "truncate single", "truncate rates"],
    ...[
      "update rates set rate = random()",
      "insert into serials (n) values (1)",
      "insert into identities (n) values (1)",
    ],
    ...["create table x ()", "select quorate.reference_table('single')"],
  ];
  for (const sql of [
    ...bodies.flatMap((body) => [`select run($$${body}$$)`, `select hide($$${body}$$)`]),
    ...["select put('x', random()::numeric)", "select put('x', (select max(n) from single))"],
    ...["update rates set rate = put('x', 1)", "set local quorate.shard = s2; select put('x', 1)"],
    "create temp table rates (code text primary key, rate numeric); select put('x', 1)",
  ]) {
    t.match(await errorsOf(sql), /0A000/, sql);
  }
  await errorsOf("reset quorate.shard");

  const clients = await Promise.all([client(), client(), client()]);
  await Promise.all(
    clients.map((each, n) => each.query(n === 1 ? "call scale(3, null)" : "select put('a', 1)")),
  );
  t.equal(
    new Set(await onEach("select array_agg(r order by code)::text from rates r")).size,
    1,
    "the copies are equal",
  );
});
