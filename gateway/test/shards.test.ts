// needs: postgres
/** A sharded database answers, message by message, as one PostgreSQL with all rows does. */
import { since18 } from "@quorate/lab/version.ts";
import { test } from "tap";
import { RawClient, type Received, readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const { parse, bind, describe, execute, sync, flush, query, copyData, copyDone, copyFail } = wire;

/** A query, or messages with the number of ReadyForQuery that they bring. */
type Step = string | readonly [number, ...Buffer[]];

const schema = `
  create type mood as enum ('sad', 'glad');
  create table accounts (id bigint primary key, balance int not null default 0 check (balance >= 0), mood mood);
  create table notes (id serial primary key, note text, at timestamptz default now());
  create table words (word text primary key, n int, unique (word, n) deferrable initially deferred);
  create table later (id int, n int, unique (id, n) deferrable initially deferred);
  create table countries (code text primary key, name text);
  create table single (n int);
  create function balance_of(account bigint) returns int language plpgsql
    as 'begin return (select balance from accounts where id = account); end';
  create function choose(tenant text) returns void language plpgsql
    as 'begin perform set_config(''app.tenant'', tenant, true); set local role clerk; end';
  create function note() returns trigger language plpgsql
    as 'begin perform set_config(''app.last'', new.n::text, new.n > 5); return new; end';
  create table visits (id int, n int); create trigger note before insert on visits for each row execute function note();
  create schema other; create table other.accounts (name text primary key, id int)`;
const placing = `
  select quorate.shard_table('accounts', 'id'), quorate.shard_table('notes', 'id'), quorate.shard_table('words', 'word'),
    quorate.shard_table('later', 'id'), quorate.shard_table('other.accounts', 'name'), quorate.reference_table('countries'),
    quorate.shard_table('visits', 'id'), quorate.shard_function('balance_of(bigint)', 'account')`;

/** Key 1 is on s1, and key 2 on s2. */
const both = "select balance from accounts where id = 1; select balance from accounts where id = 2";
const run = (sql: string, ...values: string[]): Buffer[] => [
  parse("", sql),
  bind("", "", values),
  describe("P", ""),
  execute(""),
];
const add = (id: number, amount = 1) => `update accounts set balance = balance + ${amount} where id = ${id}`;

const tenant = "select current_setting('app.tenant'), current_user from accounts where id = 2";

const last = (id: number) => `select current_setting('app.last') from accounts where id = ${id}`;

const cursor = (id: number) => `declare c cursor for select from accounts where id = ${id}`;

const failingCursor = (id: number) =>
  `declare h cursor with hold for select 1 / (balance - balance) from accounts where id = ${id}`;

const scenes: Record<string, readonly Step[]> = {
  "one shard, and rows for several": [
    "insert into accounts values (1, 10, 'glad'), (2, 20, 'sad'), (3, 30, null), (4, 40, null) returning id, mood",
    "select * from accounts where id = 2",
    "select balance_of(1); select balance_of(2)",
    "insert into notes (note) values ('a'), ('b'), ('c'), ('d') returning id, note",
    "update accounts set balance = balance + 1",
    "insert into single values (1); select * from single",
    "",
    "selec 1",
    "select from accounts, missing",
    "select 'ä'; select nothing from accounts where id = 2",
  ],
  "reference tables": [
    "insert into countries values ('de', 'Germany') returning code",
    "select name from countries, accounts where id = 1; select name from countries, accounts where id = 2",
    "update countries set name = upper(name)",
  ],
  transactions: [
    ...["begin", add(1), add(2), both, "commit", both],
    ...["begin", add(1), add(2), "rollback", both],
    ...["begin", add(1), add(2, -1000), "select 1", "commit", both],
    ...[`${add(1)}; ${add(2, -1000)}`, both],
    ...[`${add(2)}; begin; ${add(1)}`, "begin", "rollback", both],
    ...[`${add(2)}; commit; ${add(1)}; select 1/0`, both],
    ...["commit", "savepoint a", "begin read only", "commit and chain", add(2), "rollback"],
    ...[
      "insert into later values (1, 1), (2, 1), (2, 1)",
      "insert into later values (1, 1), (1, 1), (2, 1)",
      "delete from later",
    ],
    ...[
      "begin",
      "insert into notes values (101), (102), (103), (104), (105), (106)",
      "delete from notes where at = now()",
      "commit",
    ],
  ],
  "what needs a transaction block": [
    ...["lock accounts", "select 1; lock accounts"],
    [1, ...run("declare c cursor for select from accounts where id = 2"), flush(), sync()],
  ],
  savepoints: [
    ...[
      "begin",
      add(1),
      "savepoint a",
      add(1),
      "savepoint b",
      "release b",
      add(2),
      add(2, -1000),
      "release a",
    ],
    ...["rollback to b", "rollback to a", both, add(2, 5), "commit", both],
  ],
  "modes of a transaction": [
    ...["begin; savepoint a; set transaction read only; release a", add(2), "rollback"],
    ...[`begin; ${add(1)}; ${add(2)}; set transaction read only`, "commit", both],
    ...["begin read only", add(1), "commit and chain", "show transaction_read_only", "rollback"],
    ...[
      "begin read only; savepoint a",
      add(1),
      "rollback and chain",
      add(1),
      "commit and chain",
      add(2),
      "rollback",
    ],
  ],
  "what only a block of the gateway's own would hide": [
    // A sharded session treats a pipeline as 18 does, also on 17 (docs/install.md).
    ...since18<Step>([1, ...run("set local app.x = 1"), ...run("set constraints all deferred"), sync()]),
    "select 1; commit; declare c cursor for select from accounts where id = 2",
    ...["begin; savepoint a; set transaction read only; rollback and chain", add(2), "rollback"],
    ...[`begin isolation level repeatable read; ${add(2)}; close all; ${add(2)}`, "rollback"],
    ...["begin read only; create table never ()", "rollback"],
    ...["begin; prepare early as select 1; set transaction isolation level serializable", "rollback"],
    ...["begin; savepoint a; set timezone = 'Asia/Tokyo'; execute nothing", "rollback"],
    ...[
      "begin; savepoint a; execute nothing",
      "rollback to a; begin isolation level serializable",
      "rollback",
    ],
    ...["begin; reset all", "set transaction isolation level serializable", "rollback"],
    ...["reset all; start transaction isolation level repeatable read", add(2), "rollback"],
  ],
  "a failed transaction describes what has no rows": [
    [1, parse("none", add(2)), parse("some", "select 1"), sync()],
    "begin; select 1/0",
    [1, parse("", ""), describe("S", ""), describe("S", "none"), describe("S", "some"), sync()],
    "rollback",
  ],
  "timeouts that are set on several shards": [
    ...[`begin; ${add(1)}; ${add(2)}; set local lock_timeout = '100ms'; savepoint a; rollback to a`],
    ...["select current_setting('lock_timeout') from accounts where id = 2", "rollback"],
  ],
  "a held cursor that fails in the commit": [
    `begin; select from accounts where id = 1; ${failingCursor(2)}`,
    "commit",
    ...[`begin; ${add(2)}; ${failingCursor(1)}`, "commit", both],
  ],
  "settings of triggers": [
    ...[`begin; ${add(1)}; insert into visits values (2, 7)`, "show app.last", last(1), "savepoint a"],
    ...["insert into visits values (1, 8)", last(2), "rollback to a", last(1), last(2)],
    ...["insert into visits values (2, 2)", "insert into visits values (1, 1)", "commit", last(1), last(2)],
    ...[
      "begin; insert into visits values (2, 2); insert into visits values (1, 3), (1, 9)",
      "commit",
      last(2),
    ],
  ],
  "PREPARE and EXECUTE": [
    "prepare get (int) as select id, mood from accounts where id = $1",
    ...["execute get (1)", "execute get ('2')", "execute get (1.2 + 1)", "execute get", "execute nothing"],
    ...["prepare get as select 1", "select 1; prepare bad as select nothing"],
    "prepare put as insert into later values ($1, $3), ($2, $3) returning id; execute put (2, 1, balance_of(2))",
    "prepare wipe as delete from later; execute wipe; execute wipe",
    "explain (costs off) execute wipe",
    [1, ...run("execute get (2)"), bind("", "get", ["2"]), execute(""), sync()],
    ...["deallocate get", "execute get (1)", "deallocate all"],
  ],
  settings: [
    ...["set timezone = 'Asia/Tokyo'", "select current_setting('timezone') from accounts where id = 2"],
    ...["begin", "set local app.a = 'x'", "select set_config('app.b', 'y', true)", add(1)],
    ...[
      "select current_setting('app.a'), current_setting('app.b') from accounts where id = 2",
      "set work_mem = '7MB'",
      add(2),
      "commit",
    ],
    "select current_setting('work_mem') from accounts where id = 1; select current_setting('work_mem') from accounts where id = 2",
    ...["begin", "set work_mem = '9MB'", "insert into later values (1, 1), (1, 1), (2, 1)", "commit"],
    "select current_setting('work_mem') from accounts where id = 2",
    ...[
      "set search_path = other, public",
      "insert into accounts values ('x', 1), ('y', 1), ('z', 1)",
      "select id from accounts where name = 'y'",
    ],
    ...["begin", "set local search_path = public", both, "commit"],
    ...[
      "reset all",
      both,
      "set work_mem = '5MB'",
      "discard all",
      "select current_setting('work_mem') from accounts where id = 2",
    ],
  ],
  roles: [
    ...["begin; select choose('b'); savepoint s; select balance_of(2); rollback to s", tenant, "rollback"],
    ...["set app.tenant = 'a'", "begin; set local app.tenant = 'b'; select choose('a')", tenant, "rollback"],
    ...["begin; set local role clerk; do 'begin reset role; reset app.tenant; end'", tenant, "rollback"],
    ...[
      "begin",
      "select choose('a')",
      "savepoint s",
      tenant,
      "rollback to s",
      tenant,
      "select choose('b')",
      tenant,
    ],
    ...[add(1), add(2), "commit", both],
    ...[
      "set role clerk",
      "select current_user from accounts where id = 2",
      "delete from accounts where id = 2",
      `${add(1)}; ${add(2)}`,
    ],
    ...[
      "select current_user from accounts where id = 2",
      "reset role",
      "select current_user from accounts where id = 2",
    ],
  ],
  "temporary tables and cursors": [
    ...since18<Step>([1, ...run("vacuum accounts"), ...run(cursor(2)), sync()]),
    ...[`begin; savepoint a; ${cursor(2)}; rollback to a; ${cursor(1)}; ${cursor(2)}`, "rollback"],
    ...[
      "create temp table accounts (id int)",
      "insert into accounts values (2)",
      "select * from accounts where id = 2",
      "drop table accounts",
      both,
    ],
    "create temp table kept ()",
    [1, ...run("discard temp"), ...run(add(2, -1000)), sync()],
    "drop table kept",
    ...[
      "begin; do 'begin create temp table accounts (id int); end'",
      "select * from accounts where id = 2",
      "rollback",
    ],
    ...[
      "begin",
      "declare c cursor for select id from accounts where id = 2",
      add(1),
      "fetch c",
      "close c",
      "commit",
    ],
  ],
  definitions: [
    ...[
      "begin; declare c cursor for select from accounts where id = 2",
      "alter table accounts drop nothing",
      "rollback",
    ],
    ...[
      "begin",
      "alter table accounts add extra int",
      "update accounts set extra = 1",
      "select extra from accounts where id = 2",
      "rollback",
    ],
    ...[
      "create index concurrently on accounts (balance)",
      "vacuum accounts",
      "begin",
      "vacuum accounts",
      "rollback",
      both,
    ],
  ],
  "the extended protocol": [
    [1, parse("get", "select id, mood from accounts where id = $1"), sync()],
    [
      2,
      bind("", "get", ["1"]),
      execute(""),
      sync(),
      bind("", "get", ["2"]),
      describe("P", ""),
      execute(""),
      sync(),
    ],
    [1, parse("get", "select 1"), sync()],
    [1, bind("", "get", []), execute(""), sync()],
    [1, parse("", "select nothing"), bind("", ""), execute(""), sync()],
    [1, parse("", "select $1::int"), describe("S", ""), bind("", "", ["1"]), execute(""), sync()],
    [1, ...run("insert into accounts values ($1, $3), ($2, $3) returning id", "6", "5", "7"), sync()],
    [1, ...run("insert into notes (note) values ($1), ($1) returning id", "n"), sync()],
    [1, ...run("delete from accounts where id = any($1)", "{5,6}"), sync()],
    [1, ...run(add(1)), ...run(add(2)), flush(), ...run(add(1)), sync()],
    [1, ...run(add(1)), ...run(add(2, -1000)), ...run(add(1)), sync()],
    [1, ...run("begin"), ...run("select set_config($1, $2, true)", "app.c", "z"), ...run(add(1)), sync()],
    [1, ...run("select current_setting('app.c') from accounts where id = $1", "2"), ...run("commit"), sync()],
    [
      1,
      parse("", "select generate_series(1, 3) from accounts where id = 2"),
      bind("p", ""),
      execute("p", 2),
      ...run(add(1)),
      execute("p", 2),
      wire.closePortal("p"),
      sync(),
    ],
    [
      1,
      parse("", "update accounts set balance = balance"),
      bind("p", ""),
      flush(),
      describe("P", "p"),
      execute("p", 1),
      sync(),
    ],
    [1, ...run(""), ...run("show work_mem"), wire.closeStatement("get"), bind("", "get", ["1"]), sync()],
    [1, parse("all", "select * from countries"), bind("", "all"), describe("P", ""), execute(""), sync()],
    "alter table countries add size int",
    [1, bind("", "all"), execute(""), sync()],
    both,
  ],
  COPY: [
    [1, query("copy words from stdin"), copyData("a\t1\nb\t"), copyData("2\nc\t3\nd\t4\n"), copyDone()],
    [1, query("copy words from stdin"), copyData("e\t1\nf\t2\ng\t3\n"), copyFail("no")],
    [1, ...run("copy words from stdin (format csv)"), sync(), copyData("h,1\ni,2\nj,3"), copyDone(), sync()],
    [1, query("copy countries from stdin"), copyData("fr\tFrance\t1\n"), copyDone()],
    [1, query("copy single from stdin"), copyData("x\n"), copyDone()],
    ...[
      "copy words to stdout (format csv, header)",
      "copy countries to stdout",
      "select count(*) from countries, accounts where id = 2",
    ],
  ],
};

/** The lines of COPY come in any order. Errors name the line of their own shard's part. Types have other oids. */
function comparable(received: readonly Received[]): string[] {
  const all = readable(received).map((each) =>
    each.replace(/\|WCOPY words.*/, "").replace(/mood:\d+/, "mood"),
  );
  const lines = all.filter((each) => each.startsWith("d ")).sort();
  return all.map((each) => (each.startsWith("d ") ? (lines.shift() as string) : each));
}

test("a sharded database answers as one server does", async (t) => {
  const { servers, raw, onEach } = await startShards(t);
  await servers[0]?.sql("create database plain owner app");
  const plain = await RawClient.login(`${servers[0]?.socketDirectory}/.s.PGSQL.5432`, {
    user: "app",
    database: "plain",
  });
  const sharded = await raw();
  t.teardown(() => [plain, sharded].forEach((each) => void each.close()));
  const errorsOf = async (client: RawClient, text: string) =>
    readable(await client.query(text)).filter((each) => each.startsWith("E"));
  const grants = "grant select, update on accounts to clerk";
  t.same(
    await errorsOf(sharded, `${schema}; ${placing}; create role clerk; grant clerk to app; ${grants}`),
    [],
  );
  t.same(await errorsOf(plain, `${schema}; ${grants}`), []);
  for (const [name, steps] of Object.entries(scenes)) {
    await t.test(name, async (t) => {
      for (const step of steps) {
        const [count, ...messages] = typeof step === "string" ? [1, query(step)] : step;
        const [found, wanted] = await Promise.all(
          [sharded, plain].map(async (client) => {
            client.send(...messages);
            return comparable(await client.until(count));
          }),
        );
        t.same(found, wanted, typeof step === "string" ? step : messages.join("").replace(/[^ -~]+/g, " "));
      }
    });
  }
  t.same(await onEach("select min(id)::int from accounts"), [1, 2], "the rows are on two shards");
  t.same(await onEach("select count(*)::int from pg_prepared_xacts"), [0, 0]);
});
