// needs: postgres
/** Columns get other types by a workflow. A twin of each table gets them by ALTER TABLE, and both must stay equal. */
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import tap, { type Test, test } from "tap";
import { asStored, type Conversion, converted } from "../src/stream/conversion.ts";
import { workflowByHand } from "./lib/by-hand.ts";
import { firstValue, startLogicalShards } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const shards = await startLogicalShards(tap, 2);
const app = await shards.client();
const home = await shards.direct("s1");
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, {
  moverOf: moversOn(shards.shard),
});
await app.query(`create type mood as enum ('sad', 'glad'); create domain code as varchar(3) check (value <> 'bad');
  create type pair as (one code, other int); create schema twin`);

type WayBack = { readonly back?: readonly string[]; readonly isOneWay?: boolean };

/** The limit is for a busy machine. */
const patient = { mostPauseMs: 9_000 };

/** `@` stands for the table. */
function twins(name: string) {
  const both = async (...statements: string[]): Promise<void> => {
    for (const sql of statements) {
      await app.query(sql.replaceAll("@", `public.${name}`));
      await app.query(sql.replaceAll("@", `twin.${name}`));
    }
  };
  const describe = async (table: string) => ({
    rows: (await app.query(`select r::text as row from ${table} r`)).rows.map(({ row }) => row).sort(),
    definition: await shards.onEach(`select array(
      select (attname, format_type(atttypid, atttypmod), attcollation, attnotnull, pg_get_expr(adbin, adrelid))::text
      from pg_attribute left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum) where attrelid = '${table}'::regclass and attnum > 0
      union all select pg_get_constraintdef(oid) from pg_constraint where conrelid = '${table}'::regclass
      union all select replace(pg_get_indexdef(indexrelid), 'twin.', 'public.') from pg_index where indrelid = '${table}'::regclass order by 1)`),
  });
  return {
    both,
    async start(changes: readonly string[], { back = [], isOneWay = false }: WayBack = {}): Promise<void> {
      const sql = "select quorate.alter_table('app', $1, $2, $1, $3, $4)";
      await bench.client.query(sql, [name, changes, back, isOneWay]);
      bench.restart();
    },
    async untilProblem(t: Test, wanted: RegExp): Promise<void> {
      const { problem } = await bench.until(name, "to have a problem", ({ problem }) => problem !== null);
      t.match(problem, wanted, "the first problem says what is wrong");
    },
    untilEqual: () =>
      bench.until(name, "to be equal", ({ compared, problem }) => compared === "equal" && problem === null),
    /** The twin gets `changes`. */
    async turn(t: Test, kind: "switch" | "reverse", changes: readonly string[]): Promise<void> {
      await bench.order(name, kind, patient);
      await app.query(`alter table twin.${name} ${changes}`);
      t.same(await describe(`public.${name}`), await describe(`twin.${name}`), `after the ${kind}`);
    },
    order: (kind: "compare" | "reverse" | "complete" | "cancel") => bench.order(name, kind),
  };
}

test("what is refused beforehand", async (t) => {
  await app.query(`
    create table parents (id int primary key, name text unique, late text unique deferrable, twice int generated always as (2 * id) stored,
      at timestamp, note text, kind text default 'sad', amount int, during int4range, exclude using gist (during with &&));
    create index on parents (id) where amount > 0;
    create table children (name text references parents (name), key int not null, tag text primary key);
    create table spread (key int not null);
    create function own(text) returns text immutable return $1`);
  await app.query("select quorate.shard_table('spread', 'key')");
  const refused: [string, string, RegExp, WayBack?][] = [
    ["parents", "alter note type text; drop table children", /cannot make the change/],
    ["parents", "rename to others", /cannot make the change/],
    ["parents", "alter note set default 'x'", /needs one new type/],
    ["parents", "alter note type name, alter note type varchar", /needs one new type/],
    ["parents", "alter note type uuid", /USING note::uuid/],
    ["parents", "alter at type timestamptz", /AT TIME ZONE 'UTC'/],
    ["parents", "alter note type date using note::date", /depends on settings/],
    ["parents", "alter note type text using note || random()", /on chance/],
    ["parents", "alter note type text using name", /USING names name/],
    ["parents", "alter note type text using parents::text", /USING names parents/],
    ["parents", "alter note type text using (select 'x')", /cannot use subquery/],
    ["parents", "alter note type text using own(note)", /own\(\) does not belong to a superuser/],
    ["parents", "alter note type text using ('{x}'::code[])[1]", /values of the type code\[\]/],
    ["parents", "alter note type bool using note::mood = any ('{sad}')", /constant of the type mood\[\]/],
    ["parents", "alter note type pair using row(note, 1)", /values of the type pair/],
    ["parents", "alter twice type bigint", /It is generated/],
    ["parents", "alter name type text using lower(name)", /"children_name_fkey" would not be checked/],
    ["children", "alter name type text using lower(name)", /"children_name_fkey" would not be checked/],
    ["parents", "alter late type text using lower(late)", /"parents_late_key" would not be checked/],
    [
      "parents",
      "alter during type int4range using range_merge(during, during)",
      /"parents_during_excl" would not be checked/,
    ],
    ["children", "alter tag type code", /It identifies rows/],
    ["spread", "alter key type bigint using key + 1", /by which the table is sharded/],
    ["parents", "alter kind type mood using kind::mood", /default for column "kind"/],
    [
      "parents",
      "alter at type timestamptz using at at time zone 'UTC'",
      /no way back for the column "at".*--back/,
    ],
    ["parents", "alter note type int[] using array[length(note)]", /no way back for the column "note"/],
    ["parents", "alter amount type numeric", /old definition back.*parents_id_idx.*--one-way/],
    ["parents", "alter note type name", /does not fit/, { back: ["alter note type varchar"] }],
    ["parents", "alter note type name", /does not fit/, { back: ["alter name type text"] }],
    ["parents", "alter note type name", /does not fit/, { back: ["alter note type text"], isOneWay: true }],
  ];
  const plan = (table: string, change: string, { back = [], isOneWay = false }: WayBack = {}) =>
    home.query("select quorate.plan_alter($1, $2, $3, $4)", [table, [change], back, isOneWay]).then(
      () => "it is planned",
      ({ message, detail, hint }) => `${message} ${detail} ${hint}`,
    );
  for (const [table, change, wanted, wayBack] of refused) {
    t.match(await plan(table, change, wayBack), wanted, change);
  }
  t.equal(await plan("parents", "alter amount type numeric", { isOneWay: true }), "it is planned");
  t.equal(await plan("spread", "alter key type bigint using key::bigint"), "it is planned");
});

test("a stream finds a key by its index, also with another collation", async (t) => {
  await app.query(
    'create table sorted (id text collate "C" primary key); create table unsorted (id text primary key)',
  );
  const sql =
    "select quorate.plan_alter('sorted', '{alter id type text}', '{}', false) #> '{0, new, conversions, id}'";
  const conversion = (await firstValue(home, sql)) as Conversion;
  const key = asStored(conversion, converted("id", conversion, "'a'"));
  const plan = await firstValue(home, `explain (format json) select from unsorted where id = ${key}`);
  t.match(JSON.stringify(plan), /Index Cond/);
});

test("an exact way back", async (t) => {
  const { both, start, untilEqual, untilProblem, turn, order } = twins("exact");
  await both(
    `create table @ (k int, id text collate "C", n int not null default 1 check (n > 0), price numeric(8, 2), r real, big bigint,
      m varchar(9) default 'sad', digits text, short text, doc text, list int[], twice int generated always as (2 * k) stored,
      primary key (k, id), unique (k, digits))`,
    "alter table @ alter doc set storage external",
    "select quorate.shard_table('@', 'k')",
    `insert into @ select n, md5(n::text)::uuid, n, n / 7.0, n / 7.0, n, 'glad', n, 'ab', '{"a": [' || n || ']}', array[n, null] from generate_series(1, 40) n`,
    `insert into @ (k, id, doc) values (41, md5('')::uuid, '"' || repeat('x', 9000) || '"')`,
  );
  const there = [
    "alter id type uuid using id::uuid",
    "alter n type numeric",
    "alter price type numeric(12, 4)",
    "alter r type double precision",
    "alter big type smallint",
    "alter m drop default, alter m type mood using m::mood, alter m set default 'glad'",
    "alter digits type int using digits::int",
    "alter short type code",
    "alter doc type jsonb using doc::jsonb",
    "alter list type numeric(5, 1)[]",
  ];
  const back = [
    'alter id type text collate "C", alter n type int, alter price type numeric(8, 2), alter r type real, alter big type bigint',
    "alter m drop default, alter m type varchar(9), alter m set default 'sad'",
    "alter digits type text, alter short type text, alter doc type text, alter list type int[]",
  ];
  const write = (k: number) =>
    both(
      `insert into @ (k, id, r, price) values (${100 + k}, md5('${k}')::uuid, 0.1::real, 0.25)`,
      `update @ set n = n + 1, short = null where k in (${k}, 41)`,
      `update @ set id = md5('other ${k}')::uuid where k in (${k + 1}, 41)`,
      `delete from @ where k = ${k + 2}`,
    );
  await start(there);
  await untilEqual();
  await t.rejects(app.query("alter type mood rename value 'sad' to 'low'"), { code: "55006" });
  await write(1);
  await order("compare");
  await turn(t, "switch", there);
  await write(11);
  await order("compare");

  await both("update @ set n = 1.5 where k = 30");
  await untilProblem(t, /the value '1.5' of "n" would come back as '2'/);
  await t.rejects(order("reverse"), "the way back rounds nothing");
  await both("update @ set n = 2 where k = 30");
  await untilEqual();
  await turn(t, "reverse", back);

  await both("update @ set digits = '007' where k = 30");
  await untilProblem(t, /the value '007' of "digits" would come back as '7'/);
  await both("update @ set digits = '700' where k = 30");
  await untilEqual();
  await turn(t, "switch", there);
  await order("complete");
});

test("a way back by the user's expressions, in partitions without a key", async (t) => {
  const { both, start, untilEqual, turn, order } = twins("given");
  await both(
    "create table @ (at timestamp, doc json, amount numeric, whole numeric, part int) partition by list (part)",
    "create table @_0 partition of @ for values in (0); create table @_1 partition of @ default",
    `insert into @ select '2026-03-29 00:30'::timestamp + n % 9 * interval '30 min', '{"b":1, "a":2, "a":3}', n % 9 / 8.0, n % 9 / 2.0, n % 3 from generate_series(1, 30) n`,
  );
  const there = [
    "alter at type timestamptz using at at time zone 'Europe/Berlin'",
    "alter doc type jsonb",
    "alter amount type numeric(6, 2)",
    "alter whole type int",
  ];
  const back = [
    "alter at type timestamp using at at time zone 'Europe/Berlin'",
    "alter doc type json",
    "alter amount type numeric using amount + 1",
    "alter whole type numeric",
  ];
  await start(there, { back });
  for (const [kind, changes] of [
    ["switch", there],
    ["reverse", back],
    ["switch", there],
  ] as const) {
    await untilEqual();
    await both("update @ set amount = amount * 1.111 where whole < 2", "delete from @ where amount > 2");
    await bench.client.query("update quorate.workflow_records set comparison = null where name = 'given'");
    await turn(t, kind, changes);
    await bench.until("given", "to be copied and compared again", ({ comparison }) => comparison !== null);
  }
  await order("complete");
});

test("one way: a value that ALTER TABLE would refuse is a problem, until its row is mended", async (t) => {
  const { both, start, untilEqual, untilProblem, turn, order } = twins("oneway");
  await both(
    "create table @ (id int primary key, n text not null check (n <> '13'), name text unique, short text)",
    "insert into @ values (1, '1', 'One', 'too long'), (2, '2', 'Two', 'ab   ')",
    "alter table @ add check (short <> 'ab ') not valid",
  );
  const there = [
    "alter n type varchar(9) using nullif(ltrim(n, '0'), '')::int",
    "alter name type text using lower(name)",
    "alter short type varchar(3)",
  ];
  await start(there, { isOneWay: true });
  await untilProblem(t, /can't copy .*too long for type character varying\(3\)/);
  await both("update @ set short = 'ok' where id = 1");
  for (const [values, problem] of [
    ["'x', 'Three', ''", /invalid input syntax for type integer: "x"/],
    ["'0', 'Three', ''", /column "n" .*null/],
    ["'013', 'Three', ''", /check constraint "oneway_n_check"/],
    ["'3', 'ONE', ''", /unique/],
    ["'3', 'Three', 'long'", /too long/],
  ] as const) {
    await untilEqual();
    await both(`insert into @ values (3, ${values})`);
    await t.rejects(app.query(`alter table twin.oneway ${there}`), problem);
    await untilProblem(t, problem);
    await both("delete from @ where id = 3");
  }
  await untilEqual();

  await home.query(
    `update ${await firstValue(home, "select shadow from quorate.held")} set name = 'One' where id = 1`,
  );
  await t.rejects(order("compare"), /the sides differ/, "the comparison sees a value that wasn't converted");
  await both("update @ set short = 'new'");
  await order("compare");
  await turn(t, "switch", there);
  await t.rejects(order("reverse"), /it goes one way/);
  await t.rejects(order("compare"), /it goes one way/);
  t.same(
    await shards.onEach("select count(*)::int from pg_publication_tables where pubname ~ 'new$'"),
    [0, 0],
  );
  await order("complete");
});

test("an expression runs only as the table's owner", async (t) => {
  const { both, start, untilEqual, order } = twins("rights");
  const asSuperuser = `set quorate.everywhere = on; create function public.who(text) returns text immutable language plpgsql as $$ begin
    if current_user <> 'app' then raise 'called by %', current_user; end if; return $1; end $$`;
  for (const shard of ["s1", "s2"]) {
    await (await shards.direct(shard)).query(asSuperuser);
  }
  await t.rejects(home.query("select who('')"), /called by postgres/);
  await both(`create table @ ("a %s 'note'" text)`, "insert into @ values ('copied')");
  await start([`alter "a %s 'note'" type varchar using who("a %s 'note'") || who('')`]);
  await untilEqual();
  await both(`update @ set "a %s 'note'" = 'followed'`);
  await bench.order("rights", "switch", patient);
  await both("insert into @ values ('on the way back')");
  await order("compare");
  await order("complete");
});

test("the types of both sides keep their names and casts, and other definitions can change", async (t) => {
  const { both, start, untilEqual, turn, order } = twins("typed");
  await app.query(`create type level as enum ('low'); create type tag as enum ('a');
    create function no_level(text) returns level return null::level; create cast (text as level) with function no_level;
    create function nor_level(bpchar) returns level return null::level; create cast (bpchar as level) with function nor_level;
    create schema far; create table far.bait (tags text[])`);
  await app.query("select quorate.place_schema('far', 's2')");
  await both("create table @ (id int primary key, l level, short code)");
  const there = ["alter l type level[] using array[l]", "alter short type interval hour using '1'"];
  await start(there, { isOneWay: true });
  await untilEqual();
  await both("insert into @ values (1, 'low', 'abc')");
  await turn(t, "switch", there);
  await order("complete");

  // A stream reads this constant as the superuser. With a domain of that name it ran the domain's check.
  const changes = ["alter tags type tag[] using coalesce(tags::tag[], '{a}')"];
  const bait = workflowByHand(shards, "alter", {
    database: "app",
    table: "far.bait",
    changes,
    isOneWay: true,
  });
  await bait.mover.prepare(bait.next());
  const refused = ["create cast (text as tag) with inout", "alter type tag rename to former"];
  const atHome = await shards.direct("s1", "app");
  for (const sql of refused) {
    await t.rejects(atHome.query(`begin; set local quorate.everywhere = on; ${sql}`), { code: "55006" }, sql);
    await atHome.query("rollback");
  }
  await bait.end();
  await t.resolves(app.query(refused.join(";")), "control: afterwards");
});

test("a comparison that names no operator must mean one of PostgreSQL's own", async (t) => {
  await app.query("create extension citext");
  await app.query("create table folded (c citext)");
  const plan = (value: string) =>
    firstValue(
      home,
      `select quorate.plan_alter('folded', array[$$alter c type text using ${value}$$], '{}', true) #> '{0, new, conversions, c}'`,
    );
  const streamed = async (value: string) => {
    const sql = converted("c", (await plan(value)) as Conversion, "'NONE'");
    await home.query("set search_path = pg_catalog");
    return firstValue(home, `select ${sql}`).finally(() => home.query("reset search_path"));
  };
  for (const value of [
    "nullif(c, 'none')",
    "c is distinct from 'none'",
    "case c when 'none' then 'found' end",
    "(1, c) < (1, 'a')",
  ]) {
    t.match(
      await streamed(value).catch(({ detail }) => detail),
      /with the operator .* of the schema public/,
      value,
    );
  }
  t.equal(await streamed("case when c = 'none' then 'found' end"), "found");
});

test("all that a conversion names is held", async (t) => {
  await app.query(`create schema tools; create table named (a text, b text, c text, d text, e text);
    create collation inside from "C"; create collation after from "C"; create collation behind from "C";
    create domain passed as text; create operator ## (function = textcat, leftarg = text, rightarg = text)`);
  for (const shard of ["s1", "s2"]) {
    await (await shards.direct(shard)).query(`set quorate.everywhere = on;
      create function tools.same(anyelement) returns anyelement immutable language sql as 'select $1'`);
  }
  const changes = [
    "alter a type text using upper(a collate inside)",
    "alter b type text collate after",
    "alter c type text using c::passed",
    "alter d type text using d ## ''",
    "alter e type text using tools.same(e)",
  ];
  const back = ["alter a type text using lower(a collate behind)"];
  const named = workflowByHand(shards, "alter", { database: "app", table: "named", changes, back });
  await named.mover.prepare(named.next());
  const refused = [
    "drop collation inside",
    "alter collation after rename to later",
    "drop collation behind",
    "drop domain passed",
    "drop operator ## (text, text)",
    "create function tools.same(text) returns text return 'other'",
    "drop function tools.same(anyelement)",
    "alter schema tools rename to others",
  ];
  const atHome = await shards.direct("s1", "app");
  for (const sql of refused) {
    await t.rejects(atHome.query(`begin; set local quorate.everywhere = on; ${sql}`), { code: "55006" }, sql);
    await atHome.query("rollback");
  }
  await t.resolves(app.query("create function tools.other() returns int return 1"));
  await named.end();
  await t.resolves(app.query(refused.join(";")), "control: afterwards");
});

test("an exact way back keeps spaces, and any error of a conversion ends with its row", async (t) => {
  const { both, start, untilEqual, untilProblem, order } = twins("padded");
  await both("create table @ (id int primary key, name bpchar, query text)");
  await start(["alter name type text", "alter query type tsquery using query::tsquery"], {
    back: ["alter query type text"],
  });
  for (const [values, problem] of [
    ["'a  ', 'a'", /the value 'a {2}' of "name" would come back as 'a'/],
    ["'a', 'a b'", /can't be converted: syntax error in tsquery/],
  ] as const) {
    await untilEqual();
    await both(`insert into @ values (1, ${values})`);
    await untilProblem(t, problem);
    await both("delete from @");
  }
  await untilEqual();
  await order("cancel");
});

test("a switch in spite of differences says if that ends the way back", async (t) => {
  const { both, start, untilEqual, order } = twins("uneven");
  await both("create table @ (id int primary key, n int)", "insert into @ values (1, 1)");
  await start(["alter n type bigint using n + 1"], { back: ["alter n type int using n - 1"] });
  await untilEqual();
  await home.query(`delete from ${await firstValue(home, "select shadow from quorate.held")}`);
  await t.rejects(order("compare"), /differ/);
  await bench.order("uneven", "switch", { ...patient, uncompared: true });
  const { notes } = await bench.until("uneven", "to keep the old side", ({ problem }) =>
    /not emptied/.test(problem),
  );
  t.match(String(notes), "this switch can't be undone");
  await bench.order("uneven", "complete", { force: true });
});

test("constants are read in the database's zone; a changed function of a conversion ends the last comparison", async (t) => {
  const { both, start, untilEqual, order } = twins("called");
  const inner = (value: number): string =>
    `create or replace function public.inner_one() returns int immutable language plpgsql as 'begin return ${value}; end'`;
  await app.query(inner(1));
  for (const shard of ["s1", "s2"]) {
    await (await shards.direct(shard)).query(`set quorate.everywhere = on;
      create function public.outer_one(int) returns timestamptz immutable language plpgsql
        as 'begin return to_timestamp($1 + public.inner_one()); end'`);
  }
  await both("create table @ (id int primary key, n int)", "insert into @ values (1, 1), (2, null)");
  await bench.client.query("alter role postgres in database app set timezone = 'Asia/Tokyo'");
  t.teardown(() => bench.client.query("alter role postgres in database app reset timezone"));
  await start(["alter n type timestamptz using coalesce(outer_one(n), '2027-01-01')"], { isOneWay: true });
  await untilEqual();
  await app.query(inner(2));
  await t.rejects(bench.order("called", "switch", patient), /since the last comparison/);
  await t.rejects(bench.order("called", "switch", patient), /found differences/);
  await app.query(inner(1));
  await order("compare");
  await bench.order("called", "switch", patient);
  const sql = "select string_agg((n at time zone 'UTC')::text, ', ' order by id) from called";
  t.equal(await firstValue(app, sql), "1970-01-01 00:00:02, 2026-12-31 15:00:00");
  await order("complete");
});
