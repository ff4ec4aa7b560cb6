// needs: postgres
/** A definition is checked only for what it changes. That must miss nothing, and cost the same among many tables. */
import tap, { test } from "tap";
import { connectTo, forAll, outdatedSql, startShards } from "../lib/shards.ts";

const { server, s1, everywhere } = await startShards(tap);
const admin = await connectTo(server, "s1", "postgres");

// `everywhere` compares the stored descriptions with the catalogs after each step.
test("a change reaches all that uses the changed object", async (t) => {
  await everywhere(`
    create schema lib;
    create type lib.mood as enum ('good', 'bad');
    create type lib.pair as (a int, b int);
    create function lib.pick() returns int language sql immutable return 1;
    create domain lib.inner as int; create domain lib.outer as lib.inner;
    create sequence lib.numbers;
    create table lib.moods (mood lib.mood default 'good', n int default lib.pick(), d lib.outer, s int default nextval('lib.numbers'));
    create index by_n on lib.moods (n);
    create table parts (k int not null, id int generated always as identity, n serial, primary key (k)) partition by hash (k);
    create table part0 partition of parts for values with (modulus 2, remainder 0) partition by hash (k);
    create table part00 partition of part0 for values with (modulus 1, remainder 0);
    create table refers (k int not null references parts);
    create table loose (k int not null, id int not null, n int not null default nextval('lib.numbers')) partition by hash (k);
    create table loose0 partition of loose for values with (modulus 1, remainder 0);
    create table typed of lib.pair;
    create view near as select n, lib.pick(), (null::lib.pair).a, 'lib.by_n'::regclass from lib.moods;
    create view far as select * from near;
    create type lib.span as range (subtype = int); alter domain lib.inner add check (value <> 0);
    select quorate.reference_table('lib.moods')`);
  for (const step of [
    "select quorate.shard_table('parts', 'k'), quorate.shard_table('refers', 'k')",
    "alter table parts attach partition loose for values with (modulus 2, remainder 1)",
    "alter sequence parts_id_seq rename to identities",
    "alter sequence lib.numbers rename to counted",
    "alter type lib.mood rename value 'good' to 'fine'",
    "alter type lib.mood rename to temper",
    "alter function lib.pick() volatile",
    "create or replace function lib.pick() returns int language sql immutable return 2",
    "alter function lib.pick() rename to choose",
    "alter domain lib.outer set default random()",
    "alter type lib.pair rename attribute a to c cascade",
    "alter table lib.moods rename n to m",
    "alter table near rename n to o",
    "alter index parts_pkey rename to parts_key",
    "alter table refers rename constraint refers_k_fkey to points",
    "create table _refers ()",
    "alter schema lib rename to library",
    "alter table parts detach partition part0",
    "alter table typed set schema library",
    "drop function library.choose() cascade",
    "do $$ begin create table kept (); begin create table lost (); raise 'no'; exception when others then end; end $$",
    "drop schema library cascade",
    "drop table parts cascade",
  ]) {
    await t.resolves(everywhere(step), step);
  }
  await admin.run("begin; update quorate.described set entry = '{}' where relation = 'refers'::regclass");
  t.equal(await admin.value(outdatedSql), "public.refers", "control");
  await admin.run("rollback");
});

test("schema tools see what they see without shards", async (t) => {
  const schema = `create schema app; create sequence app.numbers;
    create table app.kinds (id serial primary key);
    create table app.notes (tenant serial, id bigserial, n int default nextval('app.numbers') check (n > 0),
      kind int references app.kinds, primary key (tenant, id));
    create table app.events (tenant int not null, id serial, day int) partition by list (day);
    create table app.events1 partition of app.events for values in (1)`;
  const later =
    "create table app.archive (like app.notes including all); alter table app.events add body text";
  const seenSql = `select format('%s %s %s', conrelid::regclass, conname, pg_get_constraintdef(oid))
      from pg_constraint where connamespace = 'app'::regnamespace
    union all select format('%s %s %s %s', table_name, column_name, is_nullable, column_default)
      from information_schema.columns where table_schema = 'app'
    union all select trigger_name from information_schema.triggers where trigger_schema = 'app'
    union all select indexdef from pg_indexes where schemaname = 'app' order by 1`;
  await server.sql("create database twin");
  const twin = await connectTo(server, "twin", "postgres");
  await twin.run(`${schema}; ${later}`);
  await everywhere(`${schema}; select quorate.reference_table('app.kinds'),
    quorate.shard_table('app.notes', 'tenant'), quorate.shard_table('app.events', 'tenant'); ${later}`);
  t.same(await admin.run(seenSql), await twin.run(seenSql));
  await twin.run("alter table app.notes add check (tenant > 0)");
  t.notSame(await admin.run(seenSql), await twin.run(seenSql), "control");
  await everywhere("drop schema app cascade");
});

test("a change is refused for what it does to other relations", async (t) => {
  await everywhere(`
    create table target (k int primary key); create table source (k int references target);
    create table hidden (k int not null); create table plain (k int not null); create table guarded (k int);
    create view lower as select k from plain; create view upper as select k from lower;
    create policy only_known on guarded using (k in (select k from upper));
    create table copied (k int);
    create function stamp() returns trigger language plpgsql immutable as 'begin perform from plain; return new; end';
    create trigger stamp before insert on copied for each row execute function stamp();
    create trigger stamp before insert on guarded for each row execute function stamp();
    select quorate.shard_table('hidden', 'k'), quorate.reference_table('copied')`);
  for (const [step, message] of [
    ["select quorate.shard_table('target', 'k')", /foreign key "source_k_fkey"/],
    ["select quorate.shard_table('plain', 'k')", /policy "only_known"/],
    ["create or replace view lower as select k from hidden", /policy "only_known"/],
    ["alter function stamp() volatile", /could make the copies/],
    [
      "select quorate.shard_function('stamp()', null); alter function stamp() volatile; select quorate.unshard_function('stamp()')",
      /could make the copies/,
    ],
  ] as const) {
    await t.rejects(s1.run(forAll(step)), { message }, step);
  }
});

test("a superuser's write to the catalogs shows after the next definition", async (t) => {
  await admin.run(
    "update pg_attribute set attname = 'j' where attrelid = 'public.plain'::regclass and attnum = 1",
  );
  t.equal(await admin.value("select quorate.quick_digest()"), null);
  await s1.run(forAll("create table later ()"));
  t.not(await admin.value("select quorate.quick_digest()"), null);
  t.equal(await admin.value(outdatedSql), null);
});

test("a check runs only if the changed tables have something of its kind", async (t) => {
  await s1.run(
    forAll(`create table bare (k int primary key); create table bound (k int primary key references bare);
    create table apart (k int primary key); create view of_apart as select k from apart;
    select quorate.shard_table('bare', 'k'), quorate.shard_table('bound', 'k'), quorate.shard_table('apart', 'k')`),
  );
  const optional = `array['check_foreign_keys', 'check_hidden_queries', 'check_links', 'check_login_triggers', 'check_premises',
    'check_resharded_tables', 'review_declarations', 'update_links', 'update_views']::name[]`;
  const callsSql = `select proname, sum(coalesce(pg_stat_get_xact_function_calls(oid), 0)) from pg_proc
    where proname = any (${optional}) group by 1 order by 1`;
  const checksOf = async (step: string): Promise<string[]> => {
    await admin.run("begin; set local search_path = public; set local track_functions = 'all'");
    const before = await admin.run(callsSql);
    await admin.run(forAll(step));
    const after = await admin.run(callsSql);
    await admin.run("rollback");
    return after.flatMap(([name = "", count], at) => (count === before[at]?.[1] ? [] : [name]));
  };
  t.same(await checksOf("alter table apart set (fillfactor = 50)"), []);
  t.same(await checksOf("alter table apart rename k to j"), ["update_views"]);
  t.same(await checksOf("alter table bound add v int"), [
    "check_foreign_keys",
    "check_links",
    "update_links",
  ]);
  t.same(await checksOf("create policy p on apart using (k > 0)"), ["check_foreign_keys"]);
});

test("the rows that a definition reads don't grow with the tables", async (t) => {
  await s1.run(`set quorate.shard_by = 'k'`);
  await s1.run(
    forAll(`create table tenants (k int primary key); create type level as enum ('low');
      create table events (k int not null, at int) partition by list (at)`),
  );
  const columns = "(k int primary key references tenants, id serial, v text)";
  const add = (from: number, to: number) =>
    s1.run(
      forAll(`do $$ begin for n in ${from}..${to} loop
        execute format('create table many%1$s ${columns}; create policy p on many%1$s using (k > 0);
          create view view%1$s as select k from many%1$s', n);
      end loop; end $$`),
    );
  // These two are scanned for domains and deferrable triggers, which takes about 0.1 µs for each row.
  const counted = await admin.value(`select array_agg(c.oid) from pg_class c
    where relnamespace::regnamespace::text in ('pg_catalog', 'quorate') and relname !~ '^pg_(type|trigger)'`);
  const readSql = `select id::regclass, pg_stat_get_xact_tuples_returned(id) from unnest('${counted}'::oid[]) id`;
  /** By table or index. */
  const rowsRead = async (step: string): Promise<Map<string, number>> => {
    const since = await admin.value("select quorate.change_number()");
    const work = forAll(`${step}; select quorate.quick_digest(), quorate.map_since(${since})`);
    await s1.attempt(work); // fills the caches
    await s1.run("begin");
    await s1.run(readSql);
    const before = await s1.run(readSql);
    await s1.run(work);
    const after = await s1.run(readSql);
    await s1.run("rollback");
    return new Map(after.map(([name = "", count], at) => [name, Number(count) - Number(before[at]?.[1])]));
  };
  const steps = [
    "create table one (k int primary key, id serial)",
    "create table one (id int not null); select quorate.shard_table('one', 'id')",
    "create table events1 partition of events for values in (1)",
    "alter table many1 add w int",
    "alter table many1 rename to other",
    "create index on many1 (v)",
    "create view one as select * from many1",
    "create function one() returns int return 1",
    "alter type level add value 'high'",
    "create schema one",
    "grant select on many1 to stranger",
    "select quorate.definitions_digest()",
  ];
  const measure = async (): Promise<Map<string, number>[]> => {
    const counts: Map<string, number>[] = [];
    for (const step of steps) {
      counts.push(await rowsRead(step));
    }
    return counts;
  };
  const added = 60;
  await add(1, 5);
  const few = await measure();
  await add(6, 5 + added);
  for (const [at, counts] of (await measure()).entries()) {
    const grown = [...counts].flatMap(([name, count]) => {
      const more = count - (few[at]?.get(name) ?? 0);
      return more > added / 2 ? [`${more} more of ${name}`] : [];
    });
    const isControl = at === steps.length - 1;
    t.equal(grown.length > 0, isControl, `${steps[at]}: ${grown.join(", ") || "no more"}`);
  }
});
