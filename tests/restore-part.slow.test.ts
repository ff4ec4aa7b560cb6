// needs: postgres
/** One table or one database comes back from a past moment, into the running cluster. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdirSync, readdirSync } from "node:fs";
import path from "node:path";
import { commandLine, processFacts, sendSignal } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorateBin } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";
import { LoopbackMachines } from "./lib/loopback-machines.ts";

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
  insert into parent values (1, 1); insert into child values (1, 2, 'same id');`;

const rows = `
  insert into ${odd} (day, mood, size, pair, "a b")
    select 1 + i % 100, 'bad', 's', (1.2345, i)::pair, E'\\\\.\\n\\té' || i from generate_series(1, 20000) i;
  create trigger fire before insert on ${odd} for each row execute function fire();`;

const mistakes = `
  delete from ${odd} where day > 10; drop table parent cascade;
  alter table ${odd} drop column mood, drop column pair; drop type mood; alter type size add value 'm';
  alter type pair alter attribute a type numeric(5, 1);
  create or replace function fits(int) returns boolean language sql as 'select false';
  alter default privileges grant select on tables to analyst;`;

test("restore --table and --database", async (t) => {
  const on = await LoopbackMachines.start(t, 3, true);
  const scratch = path.join(on.root, "tmp");
  mkdirSync(scratch);
  chmodSync(scratch, 0o755);
  let leader = 1;
  const sql = async (text: string, database = "app"): Promise<unknown[]> => {
    const server = { host: on.file(leader, "run"), port: on.port(leader) + 2, user: "postgres", database };
    const results = await withClient(server, (client) => client.query({ text, rowMode: "array" }));
    return [results].flat().at(-1)?.rows.flat() ?? [];
  };
  const digest = (table: string, database?: string) =>
    sql(`select count(*), md5(string_agg(t::text, '' order by t::text)) from ${table} t`, database);
  const databases = () => sql("select datname::text from pg_database where oid >= 16384 order by 1");
  const isClean = (): boolean =>
    readdirSync(scratch).length === 0 &&
    !readdirSync("/proc").some((pid) => commandLine(Number(pid)).includes(`${scratch}/`));

  await on.until(
    "the first backup",
    async () => JSON.parse(await on.done(1, "status --json")).backup.count > 0,
  );
  await sql(definitions);
  await sql(
    "create database old template template0 encoding 'SQL_ASCII' locale 'C' locale_provider libc owner shop",
  );
  await sql(
    `create table notes (id serial primary key, body text); alter table notes owner to shop; grant select on notes to former;
     insert into notes (body) select convert_from('\\xff', 'SQL_ASCII') || i from generate_series(1, 200000) i;
     alter database old set work_mem = '5MB'`,
    "old",
  );
  await on.done(1, "backup now");
  await sql(rows);
  await sql("create database newer");
  await sql("create table t as select 7 as id", "newer");
  const [items, family, notes] = [await digest(odd), await digest("parent"), await digest("notes", "old")];
  const [moment] = await sql("select clock_timestamp()::text");
  await sql(mistakes);
  await sql("drop database old");
  await sql("drop role former");
  await sql("select pg_create_logical_replication_slot('reader', 'pgoutput')");
  await sql("create publication everything for all tables");

  const start = (args: readonly string[], env: object = {}) => {
    const words = [quorateBin, "restore", "--dir", on.file(2), "--to-time", String(moment), ...args];
    const child = spawn(process.execPath, words, { env: { ...process.env, TMPDIR: scratch, ...env } });
    let said = "";
    for (const output of [child.stdout, child.stderr]) {
      output.on("data", (piece) => {
        said += piece;
      });
    }
    const ended = once(child, "close").then(([code]) => {
      t.comment(`restore ${args.join(" ")}\n${said}`);
      return { code, said };
    });
    return { pid: child.pid ?? 0, ended };
  };
  const restore = (...args: string[]) => start(args).ended;
  /** The command stops itself when it has sent a mebibyte. */
  const inTheMiddle = async (...args: string[]) => {
    const command = start(args, { QUORATE_TEST_END_AT_STEP: "1", QUORATE_TEST_FREEZE: "yes" });
    const isFrozen = (): boolean => (processFacts(command.pid)?.state ?? "T") === "T";
    await on.until("the first rows", isFrozen);
    return command;
  };

  await t.test("a partitioned table with an odd name, whose types have changed", async (t) => {
    t.match(await restore("--table", odd, "--name", "items"), { code: 0, said: /column mood is text/ });
    const copy = '"Sales; x".items';
    t.same(await digest(copy), items);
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
    t.same(
      await sql(`select count(*)::int from pg_logical_slot_get_binary_changes('reader', null, null,
        'proto_version', '1', 'publication_names', 'everything')`),
      [0],
      "no subscriber gets the rows",
    );
    const sequence = `select last_value from "Sales; x"."Order ""Items""_id_seq"`;
    const before = await sql(sequence);
    t.same(await sql(`insert into ${copy} (day) values (1) returning id > 20000, n > 20000, "a b"`), [
      true,
      true,
      "x",
    ]);
    t.same([await sql(sequence), await sql("table fired")], [before, []]);
    await sql("select pg_drop_replication_slot('reader'); drop publication everything");
    t.ok(isClean());
  });

  await t.test("refusals", async (t) => {
    t.match(await restore("--table", odd, "--name", "items"), { code: 1, said: /items already exists/ });
    t.match(await restore("--table", "a b"), { code: 1, said: /as in SQL/ });
    t.match(await restore("--database", "old", "--table", "notes"), { code: 1, said: /has no database old/ });
    t.match(await restore("--database", "newer", "--name", "app"), { code: 1, said: /app already exists/ });
    t.match(await restore("--table", "cache"), {
      code: 1,
      said: /unlogged table, so no backup has its rows/,
    });
    t.match(await restore("--table", "cache", "--dry-run"), { code: 0, said: /as public.cache_restored/ });
    t.ok(isClean());
  });

  await t.test("a dropped table with a child, whose domain now rejects its values", async (t) => {
    t.match(await restore("--table", "parent", "--name", "parent"), {
      code: 0,
      said: /lacks the constraint parent_pkey/,
    });
    t.same(await digest("parent"), family);
  });

  await t.test("a database that is newer than the backup", async (t) => {
    t.match(await restore("--database", "newer", "--table", "t"), { code: 0 });
    t.same(await sql("table t_restored", "newer"), [7]);
  });

  for (const signal of ["SIGINT", "SIGKILL"] as const) {
    await t.test(`${signal} leaves nothing behind`, async (t) => {
      const before = await databases();
      const command = await inTheMiddle("--database", "old");
      await on.until("half a database", async () => (await databases()).length > before.length);
      sendSignal(command.pid, signal);
      sendSignal(command.pid, "SIGCONT");
      t.not((await command.ended).code, 0);
      await on.until("the removal", async () => isClean() && (await databases()).length === before.length);
      t.same(await databases(), before);
    });
  }

  await t.test("a dropped database comes back although the leader changes", async (t) => {
    const command = await inTheMiddle("--database", "old");
    await on.done(1, "failover --to n2");
    leader = 2;
    sendSignal(command.pid, "SIGCONT");
    t.match(await command.ended, { code: 0, said: /the leader has changed/ });
    t.same(await databases(), ["app", "newer", "old_restored"]);
    t.same(await digest("notes", "old_restored"), notes);
    t.same(
      await sql(
        `select current_setting('work_mem'), getdatabaseencoding()::text, datconnlimit, has_database_privilege('shop', oid, 'connect'),
           has_database_privilege('analyst', oid, 'connect') from pg_database where datname = current_database()`,
        "old_restored",
      ),
      ["5MB", "SQL_ASCII", -1, true, false],
    );
    t.ok(isClean());
  });
});
