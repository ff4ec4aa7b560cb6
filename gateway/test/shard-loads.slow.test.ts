// needs: postgres
/**
 * How applications fill a sharded database: computed keys, INSERT … SELECT, COPY without its serial columns, and
 * migrations. Each step must be answered as one PostgreSQL answers it.
 */
import { test } from "tap";
import { RawClient, type Received, readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const { parse, bind, describe, execute, sync, query, copyData, copyDone, copyFail } = wire;

type Step = string | readonly Buffer[];

const schema = `
  create type mood as enum ('sad', 'glad'); create type pair as (a int, b text);
  create table items (k int, n int default 7, day date, code varchar(3), primary key (k, n));
  create table kinds (k varchar(2) primary key, f float8, fs float4[], c char(4), b bit(3), j jsonb, y bytea, m mood, p pair, r text);
  create table people (id serial primary key, name text, twice int generated always as (2 * id) stored);
  create table visits (k bigint, id smallint generated always as identity, no serial, note text);
  create table devices (id uuid primary key default gen_random_uuid(), n int);
  create table tags (id int generated always as identity primary key, name text unique);
  create table secrets (id uuid default gen_random_uuid(), at timestamptz default clock_timestamp(), n int);
  create table single (n int, note text); create sequence numbers start 500`;
const placing = `
  select quorate.shard_table('items', 'k'), quorate.shard_table('kinds', 'k'), quorate.shard_table('people', 'id'),
    quorate.shard_table('visits', 'k'), quorate.shard_table('devices', 'id'), quorate.reference_table('tags'),
    quorate.reference_table('secrets')`;

const run = (sql: string, ...values: string[]): Step => [
  parse("", sql),
  bind("", "", values),
  describe("P", ""),
  execute(""),
  sync(),
];
const copy = (sql: string, ...data: string[]): Step => [
  query(sql),
  ...data.map((each) => copyData(each)),
  copyDone(),
];
const dump = (table: string): string => `copy ${table} to stdout`;

/** Key 1 is on s1, and key 2 on s2. */
const scenes: Record<string, readonly Step[]> = {
  "computed keys": [
    "insert into items values (0 + 1), (1 + 1), (2.5) returning *",
    "insert into items (day, k, n) values ('2026-01-02', abs(-4), default), (null, 5, 1) -- last",
    run(
      "insert into items as i (k, code) values ($1 + 1, $2), (1 - $1, 'b') on conflict (k, n) do update set code = $3 returning k, code",
      "1",
      "a",
      "c",
    ),
    "insert into items values (nextval('numbers')), (nextval('numbers')) returning k",
    "insert into items values (2, nextval('numbers'), '2026-03-04') returning *",
    "insert into single values (6); insert into items (k, n) values ((select max(n) from single), default) returning *",
    "insert into people values (default, 'a'), (50 + 1, 'b'), (default, 'c') returning *",
    "insert into people (name) values (generate_series(1, 4)::text) returning *",
    "insert into kinds (k, p) values (lower('A'), row(1, 'x')), (1 + 1, null) returning k, p",
    ...[
      "insert into items values (1 + 1)",
      "insert into items values (lower('1'))",
      "insert into items values (1 / 0)",
    ],
    ...[
      "insert into kinds (k) values ('abc')",
      "select k, p from kinds where k = 'a'",
      "select k, p from kinds where k = '2'",
    ],
    "insert into visits (k, id) values (1 + 1, 1)",
    dump("items"),
  ],
  "rows of a query": [
    "insert into items select g, 1, '2026-05-06' from generate_series(10, 30) g returning k, day",
    "insert into items select *, null, 'x' from (values (1, 2), (2, 2)) v order by 1 desc returning *",
    "insert into items (k) select 1 where false returning k",
    run(
      "with w as (select generate_series($1::int, 45) as returning) insert into items (code, k) select $2, w.returning from w",
      "40",
      "ab",
    ),
    "insert into items (k, n) select 1, n + 100 from items where k = 2 order by n returning *",
    "insert into single select n, code from items where k = 2 order by n returning *",
    "with gone as (delete from single where n = 6 returning n) insert into items select n + 200 from gone returning *",
    "insert into items (k, code) select g, 'abcd' || g from generate_series(50, 60) g",
    "insert into items (k, n) select g % 2 + 1, 9 from generate_series(1, 3) g on conflict (k, n) do update set code = 'z'",
    "insert into items select generate_series(200, 205)",
    "insert into items select generate_series(200, 210) on conflict (k, n) do update set k = items.k + 100 returning k",
    "insert into items (k) select g from generate_series(1, 4) g join (select 1 as conflict) c on conflict = 1 on conflict do nothing",
    `insert into kinds select g, 0.1 * g::float8, array[1 / 3.0, null], 'a'::char(2), B'101', '{"a": "\\""}'::jsonb, '\\x00ff'::bytea,
       'glad'::mood, row(g, 'NULL')::pair, 'items'::regclass from generate_series(11, 16) g returning *`,
    run(
      "insert into visits (k, note) select p0::int8, p1::text from (values ($1, $3, 0), ($2, $3, 1), ($1, $3, 2)) s (p0, p1, n) order by n returning id, no",
      "2",
      "1",
      "v",
    ),
    "insert into people select from generate_series(1, 3) returning id",
    ...[
      "begin",
      "savepoint a",
      "insert into items select generate_series(70, 80)",
      "rollback to a",
      "commit",
    ],
    dump("items"),
  ],
  "reference tables": [
    "insert into tags (name) values ('a'), ('b') returning *",
    run("insert into tags values (default, $1) on conflict (name) do nothing returning *", "a"),
    "insert into tags (name) select 'k' || n from items where k = 2 order by n returning *",
    "insert into secrets (n) values (1), (2); insert into secrets default values",
    "insert into secrets (n) select 1000 * random()",
    copy("copy tags (name) from stdin", "x\ny\n"),
    "select tags.* from tags, items where k = 2 and n = 7 order by id",
  ],
  COPY: [
    copy("copy people (name) from stdin", "a\n\n\\", "N\nb\\tc\nd\n\\.\nignored"),
    copy("copy people (name) from stdin (format csv, header match, delimiter ';')", 'name\r\n"a\n;"\r\nb'),
    copy("copy people (name) from stdin"),
    copy("copy devices (n) from stdin", "1\n2\n3\n4\n"),
    [
      parse("", "copy people (name) from stdin"),
      bind("", ""),
      execute(""),
      sync(),
      copyData("e\n"),
      copyDone(),
      sync(),
    ],
    "begin; truncate people restart identity",
    copy(
      "copy people (name) from stdin",
      ...Array.from({ length: 9 }, (_, at) => `${"w".repeat(600_000)}${at}\n`),
    ),
    "update people set name = right(name, 2); commit",
    [query("copy people (name) from stdin"), copyData("f\n"), copyFail("no")],
    ...[dump("people"), dump("devices (n)")],
  ],
  "large objects": [
    "select lo_from_bytea(4711, 'x'); grant select on large object 4711 to public",
    "comment on large object 4711 is 'one'; alter large object 4711 owner to app",
    "select lomacl::text, obj_description(oid, 'pg_largeobject') from pg_largeobject_metadata",
    "revoke all on large object 4712 from public",
  ],
  "definitions in DO": [
    ...Array.from({ length: 2 }, () => [
      `do $$ begin create type "public"."state" as enum ('on'); exception when duplicate_object then null; end $$`,
      `do $$ begin if not exists (select from pg_attribute where attname = 'state' and attrelid = 'items'::regclass) then
         execute format('alter table %I add state state', 'items'); end if; end $$`,
    ]).flat(),
    "update items set state = 'on'; select state::text from items where k = 2",
    "do $$ begin insert into single values (1); end $$",
    "create temp table own (); do $$ begin drop table own; end $$",
  ],
};

/** Types have other oids, errors have other contexts, and the lines of COPY come in any order. */
function comparable(received: readonly Received[]): string[] {
  const all = readable(received).map((each) =>
    each.startsWith("E") ? (/\|(C\w{5})/.exec(each)?.[1] ?? each) : each.replace(/(?<=,[mp]):\d+/g, ""),
  );
  const lines = all.filter((each) => each.startsWith("d ")).sort();
  return all.map((each) => (each.startsWith("d ") ? (lines.shift() as string) : each));
}

test("filling a sharded database", async (t) => {
  const { servers, raw, onEach } = await startShards(t);
  await servers[0]?.sql("create database plain owner app");
  const plain = await RawClient.login(`${servers[0]?.socketDirectory}/.s.PGSQL.5432`, {
    user: "app",
    database: "plain",
  });
  const sharded = await raw();
  t.teardown(() => [plain, sharded].forEach((each) => void each.close()));
  const answer = async (client: RawClient, step: Step): Promise<string[]> => {
    client.send(...(typeof step === "string" ? [query(step)] : step));
    return comparable(await client.until(1));
  };
  const codeOf = async (step: Step) =>
    (await answer(sharded, step)).find((each) => /^C\w{5}$/.test(each))?.slice(1);
  t.equal(await codeOf(`${schema}; ${placing}`), undefined);
  await plain.query(schema);
  for (const [name, steps] of Object.entries(scenes)) {
    await t.test(name, async (t) => {
      for (const step of steps) {
        const title = typeof step === "string" ? step : String(step[0]).replace(/[^ -~]+/g, " ");
        const wanted = await answer(plain, step);
        t.same(await answer(sharded, step), wanted, `${wanted.at(-2)?.replace("\0", "")}: ${title}`);
      }
    });
  }
  const [home, other] = await onEach("select string_agg(s::text, ' ' order by id) from secrets s");
  t.equal(other, home, "the copies of a reference table have the same random values");

  await t.test("what can't be done this way is refused", async (t) => {
    const before = await onEach("select count(*)::int from items");
    for (const text of [
      "insert into items select generate_series(100, 110) returning (select count(*) from items)",
      "set local array_nulls = off; insert into items select generate_series(100, 110)",
    ]) {
      t.equal(await codeOf(text), "0A000", text);
    }
    t.equal(
      await codeOf(
        "insert into visits (k, note) select n, repeat('x', 9e6::int) from items, generate_series(1, 4) where k = 2 and n = 7",
      ),
      "54000",
    );
    const differs =
      "do $$ begin if quorate.here('items'::regclass, 1) then create index on items (n); end if; end $$";
    t.equal(await codeOf(differs), "40001", "a block that defines on only one shard");
    t.same(await onEach("select count(*)::int from items"), before);
  });

  await t.test("above READ COMMITTED most transactions reach a second shard", async (t) => {
    const reads = `select from items where k = 1; ${dump("devices")}`;
    for (const [value, mode, code] of [
      ["shared", "repeatable read, read only", undefined],
      ["shared", "repeatable read", undefined],
      ["always", "repeatable read", undefined],
      ["always", "serializable, read only", undefined],
      ["shared", "serializable, read only, deferrable", "0A000"],
      ["local", "repeatable read, read only", undefined],
      ["local", "serializable, read only", undefined],
      ["local", "repeatable read", "0A000"],
    ] as const) {
      await sharded.query(`set quorate.snapshot = ${value}`);
      t.equal(await codeOf(`begin isolation level ${mode}; ${reads}`), code, `${value}, ${mode}`);
      await sharded.query("rollback");
    }
  });
});
