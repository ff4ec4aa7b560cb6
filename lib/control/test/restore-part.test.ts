// needs: postgres
/** A past table or database is copied exactly, whatever has changed since. Two private servers are the past and the present. */
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import t from "tap";
import { makePostgresDirectory, PrivateServer, runProgram } from "../src/adopt/private-server.ts";
import { attemptsAt } from "../src/backups/part/attempts.ts";
import { databasePart } from "../src/backups/part/database-copy.ts";
import type { Part } from "../src/backups/part/part.ts";
import { tablePart } from "../src/backups/part/table-copy.ts";
import { reportingTo } from "../src/report.ts";
import { postgresPrograms } from "../src/upgrades/installation.ts";

const odd = '"Sales; x"."Order ""Items"""';

const definitions = `
  create role shop login; create role analyst; create role former;
  create schema "Sales; x"; grant usage on schema "Sales; x" to shop, analyst;
  create type mood as enum ('good', 'bad'); create type size as enum ('s'); create type pair as (a numeric, b int);
  create function fits(int) returns boolean language sql as 'select true';
  create domain small as int check (public.fits(value));
  create table ${odd} (id serial, n bigint generated always as identity, day int not null check (day > 0),
    twice int generated always as (day * 2) stored, mood mood, size size, pair pair, "a b" text collate "C" default 'x',
    primary key (id, day)) partition by range (day);
  create table early partition of ${odd} for values from (1) to (50);
  create table late partition of ${odd} for values from (50) to (200);
  create index on ${odd} (lower("a b")) where day > 3;
  alter table ${odd} owner to shop, enable row level security;
  create table fired (id int);
  create function fire() returns trigger language plpgsql as 'begin insert into public.fired values (1); return new; end';
  create table parent (id int primary key, s small); create table child (more text) inherits (parent);
  create unlogged table cache (id int);
  create sequence witness; create domain theirs as int; alter domain theirs owner to shop; alter type size owner to shop;
  create table ours as select array[1::theirs] as a, 's'::size as size;
  alter domain theirs add check (nextval('public.witness') > 0) not valid;
  insert into parent values (1, 1); insert into child values (1, 2, 'same id');`;

const rows = `
  insert into ${odd} (day, mood, size, pair, "a b")
    select 1 + i % 100, 'bad', 's', (1.2345, i)::pair, E'\\\\.\\n\\té' || i from generate_series(1, 2000) i;
  create trigger fire before insert on ${odd} for each row execute function fire();`;

const mistakes = `
  delete from ${odd} where day > 10; drop table parent cascade;
  alter table ${odd} drop column mood, drop column pair; drop type mood; alter type size add value 'm';
  alter type pair alter attribute a type numeric(5, 1);
  create or replace function fits(int) returns boolean language sql as 'select false';
  alter default privileges grant select on tables to analyst;`;

const root = mkdtempSync(path.join(tmpdir(), "quorate-"));
chmodSync(root, 0o755);
const binDir = await postgresPrograms();
const [past, live] = ["past", "live"].map((name) => {
  const place = { binDir, data: path.join(root, name), run: path.join(root, `${name}.run`) };
  return { binDir, server: new PrivateServer(place, "postgres"), socketDirectory: place.run, port: 5432 };
}) as [Side, Side];
type Side = { binDir: string; server: PrivateServer; socketDirectory: string; port: number };
t.teardown(async () => {
  await Promise.all([past, live].map(({ server }) => server.stop("SIGQUIT")));
  rmSync(root, { recursive: true, force: true });
});

const sql = async (text: string, database = "postgres", side = live): Promise<unknown[]> =>
  (await localQuery(side, text, { database })).flatMap(Object.values);
const digest = (table: string, database = "postgres", side = live) =>
  sql(`select count(*), md5(string_agg(t::text, '' order by t::text)) from ${table} t`, database, side);
const attempt = {
  leader: live,
  signal: new AbortController().signal,
  comment: "a copy",
  sent: () => undefined,
};
const restore = async (part: Promise<Part>, changes: object = {}): Promise<string> =>
  (await (await (await part).open(past)).copy({ ...attempt, ...changes })).join("\n");
const table = (name: string, as?: string) => tablePart(live, "postgres", name, as);

const small = { fsync: "off", shared_buffers: "16MB" };
await makePostgresDirectory(past.server.place.data);
await runProgram(binDir, "initdb", [
  "-D",
  past.server.place.data,
  "-N",
  "-U",
  "postgres",
  "-E",
  "UTF8",
  "--locale=C",
]);
await past.server.start(small);
await sql(definitions + rows, "postgres", past);
await sql("create database old template template0 encoding 'SQL_ASCII' owner shop", "postgres", past);
await sql(
  `create table notes (id serial primary key, body text); alter table notes owner to shop; grant select on notes to former;
   insert into notes (body) select convert_from('\\xff', 'SQL_ASCII') || i from generate_series(1, 2000) i;
   alter database old set work_mem = '5MB'; alter role former in database old set jit = off`,
  "old",
  past,
);
await sql("create database orphan owner former", "postgres", past);
await sql(
  "create database busy template template0 owner shop connection limit 7 locale_provider builtin builtin_locale 'C.UTF-8'",
  "postgres",
  past,
);
await sql(
  `alter database busy set quorate_import.route = 'x'; alter role shop in database busy set search_path = 'é, b', c;
   create function owner_now() returns text language sql
     as 'select datdba::regrole::text from pg_database where datname = current_database()';
   create materialized view during as select owner_now()`,
  "busy",
  past,
);
await sql(
  "create schema gone; create table gone.t as select 7 as id; alter table gone.t owner to former",
  "postgres",
  past,
);
await past.server.stop();
await run("cp", ["-a", past.server.place.data, live.server.place.data]);
await Promise.all([past, live].map(({ server }) => server.start(small)));
await sql(`${mistakes}; drop schema gone cascade; create publication everything for all tables`);
await sql("drop database orphan");

t.test("a partitioned table with an odd name, whose types have changed", async (t) => {
  await sql("select pg_create_logical_replication_slot('reader', 'pgoutput')");
  t.match(await restore(table(odd, "items")), /column mood is text/);
  const copy = '"Sales; x".items';
  t.same(await digest(copy), await digest(odd, "postgres", past));
  t.same(
    await sql(`select atttypid::regtype::text from pg_attribute
      where attrelid = '${copy}'::regclass and attname in ('mood', 'size', 'pair') order by attnum`),
    ["text", "size", "text"],
  );
  t.same(
    await sql(`select relowner::regrole::text, relrowsecurity, relpersistence, has_table_privilege('analyst', oid, 'select'),
      (select count(*)::int from pg_index where indrelid = c.oid) from pg_class c where oid = '${copy}'::regclass`),
    ["shop", true, "p", false, 2],
  );
  const changesSql = `select count(*)::int from pg_logical_slot_get_binary_changes('reader', null, null,
    'proto_version', '1', 'publication_names', 'everything')`;
  t.same(await sql(changesSql), [0], "no subscriber gets the rows");
  const sequence = `select last_value from "Sales; x"."Order ""Items""_id_seq"`;
  const before = await sql(sequence);
  t.same(await sql(`insert into ${copy} (day) values (1) returning id > 2000 as a, n > 2000 as b, "a b"`), [
    true,
    true,
    "x",
  ]);
  t.same([await sql(sequence), await sql("table fired")], [before, []]);
  t.not((await sql(changesSql))[0], 0, "control");

  await t.rejects(table(odd, "items"), /items already exists/);
  await sql(`alter table ${copy} rename to kept`);
  await t.resolves(restore(table(odd, "items")), "although the first copy has kept the names of its indexes");
});

t.test("a dropped table with a child, whose domain now rejects its values", async (t) => {
  t.match(await restore(table("parent", "parent")), /lacks the constraint parent_pkey/);
  t.same(await digest("parent"), await digest("parent", "postgres", past));
});

t.test("bytes that are no UTF-8", async (t) => {
  await restore(tablePart(live, "old", "notes"));
  t.same(await digest("notes_restored", "old"), await digest("notes", "old"));
});

t.test("an ordinary role's domain isn't checked with the rights of the superuser", async (t) => {
  t.match(await restore(table("ours")), /column a is text/);
  t.same(await sql("select is_called from witness"), [false]);
  t.same(await sql("select a, pg_typeof(size)::text from ours_restored"), ["{1}", "size"]);
});

t.test("a database gets its owner only when it is complete, because an owner can open it", async (t) => {
  await restore(databasePart(live, "busy"));
  t.same(await sql("table during", "busy_restored"), ["postgres"]);
  t.same(
    await sql(`select datdba::regrole::text, datacl::text, datconnlimit, datlocale, setrole::regrole::text, setconfig
      from pg_database d join pg_db_role_setting on setdatabase = d.oid where datname = 'busy_restored'`),
    ["shop", "{shop=CTc/shop}", 7, "C.UTF-8", "shop", ['search_path="é, b", c']],
  );
});

t.test("each attempt needs room for three times the table, and a margin", async (t) => {
  const part = await table(odd, "roomy");
  const opened = await part.open(past);
  const minFreeBytes = 2 ** 30;
  const enough = 3 * opened.bytes + 3 * minFreeBytes;
  let freeBytes = enough - 1;
  const once = attemptsAt(part, opened, async () => [
    { totalBytes: 20 * minFreeBytes, freeBytes, minFreeBytes },
  ]);
  await t.rejects(once(attempt), { code: "no_room" });

  freeBytes = enough;
  const lost = new AbortController();
  await t.rejects(once({ ...attempt, signal: lost.signal, sent: () => lost.abort() }), /terminated/);
  freeBytes -= opened.bytes;
  const said: unknown[] = [];
  const reporter = { event: (event: unknown) => void said.push(event) };
  await t.rejects(
    reportingTo(reporter, () => once(attempt)),
    { code: "no_room" },
  );
  t.match(JSON.stringify(said), /unfinished copy stay on each node/);

  freeBytes = enough;
  await once(attempt);
  freeBytes = 0;
  t.same(await once(attempt), [], "a copy whose commit has arrived needs no more room");
});

t.test("refusals", async (t) => {
  await t.rejects(table("a b"), /as in SQL/);
  await t.rejects(restore(table("cache")), /unlogged table, so no backup has its rows/);
  await t.rejects(restore(table("t")), /Did you mean gone.t/);
  await t.rejects(tablePart(live, "orphan", "t"), /has no database orphan/);
  await t.rejects(databasePart(live, "orphan", "old"), /old already exists/);
  const stop = new AbortController();
  await t.rejects(restore(table(odd, "half"), { signal: stop.signal, sent: () => stop.abort() }));
  t.same(await sql("select relname from pg_class where relname = 'half'"), []);
});

t.test("after the database, the schema or a role has been dropped", async (t) => {
  await sql("drop database old");
  await sql("drop role former");
  t.match(await restore(table("gone.t")), /belongs to postgres.*schema gone was created again/s);
  t.same(await sql("table gone.t_restored"), [7]);
  await t.rejects(restore(databasePart(live, "orphan")), /CREATE ROLE "former"/);

  const notes = await digest("notes", "old", past);
  await restore(databasePart(live, "old", 'the "old" one'));
  t.same(await digest("notes", 'the "old" one'), notes);
  t.same(
    await sql(
      `select current_setting('work_mem'), getdatabaseencoding(), datconnlimit, has_database_privilege('shop', oid, 'connect') as a,
         has_database_privilege('analyst', oid, 'connect') as b from pg_database where datname = current_database()`,
      'the "old" one',
    ),
    ["5MB", "SQL_ASCII", -1, true, false],
  );
});
