// needs: postgres
/** What a statement does on one shard holds on the others as it would on one server, or the statement fails. */
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { startShards } from "./lib/shards.ts";

const outcome = (client: pg.Client, text: string) => client.query(text).then(() => "ok", codeOf);
const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];

/** Key 1 is on s1, and key 2 on s2. */
const schema = `
  create type mood as enum ('calm', 'wild');
  create table r (id int primary key, note text, mood mood, about regclass);
  create table loose (name text unique, size float8) partition by list (name);
  create table loose_rest partition of loose default;
  create table t (id int primary key, n int);
  create table child (id int, r int references r, name text references loose (name));
  create table pairs (id int, n int, constraint single unique (id, n) deferrable);
  create table plain (id int);
  select quorate.reference_table('r'), quorate.reference_table('loose'), quorate.shard_table('t', 'id'),
    quorate.shard_table('child', 'id'), quorate.shard_table('pairs', 'id');
  insert into t values (1, 0), (2, 0); insert into plain values (1);
  insert into r values (1), (2), (3); insert into loose values ('it''s\\', 0.1), ('b', null)`;

/** Each server has its own, because a session doesn't carry the defaults of such a name. */
const own = "current_setting('quorate_test.server')";

test("effects over shards", async (t) => {
  const { servers, client, onEach } = await startShards(t);
  for (const [at, server] of servers.entries()) {
    await server.sql(`alter database app set quorate_test.server = '${at + 1}'`);
  }
  const [a, b] = [await client(), await client()];
  await a.query(schema);
  t.afterEach(() => Promise.all([a, b].map((each) => each.query("rollback; reset all"))));

  await t.test("copies of a reference table that would differ are not committed", async (t) => {
    await a.query(`create function stamp() returns trigger language plpgsql as
        'begin new.note = clock(); return new; end';
      create function clock() returns text language plpgsql as 'begin return clock_timestamp(); end';
      create function mark() returns void language sql as $$update r set note = ${own} where id = 2$$;
      select quorate.shard_function('stamp()', null), quorate.shard_function('mark()', null);
      create trigger stamp before update on r for each row when (new.note = 'stamp') execute function stamp()`);
    for (const text of [
      `insert into r values (4, ${own})`,
      `update r set note = ${own}`,
      `delete from r where id = ${own}::int`,
      `update loose set size = ${own}::int`,
      `begin; savepoint s; update r set note = ${own}; release s; update t set n = 0; commit`,
      "select mark()",
      `alter table r add more text default ${own}`,
      `alter table r alter mood type text using ${own}`,
      "begin; select clock(); select clock() from t where id = 2; update r set note = 'stamp' where id = 1; commit",
    ]) {
      t.equal(await outcome(a, text), "0A000", text);
      await a.query("rollback");
    }
    const rows = "select string_agg(r::text, ' ' order by id) from r";
    t.same(await onEach(rows), ["(1,,,) (2,,,) (3,,,)", "(1,,,) (2,,,) (3,,,)"]);

    // Each copy gets its own order of rows.
    await a.query("create index backward on r (id desc)");
    await servers[1]
      ?.connect("", "app")
      .then((s2) => s2.query("cluster r using backward").finally(() => s2.end()));
    const listed = (order: string) =>
      outcome(a, `update r set note = (select string_agg(id::text, '' order by ${order}) from r)`);
    t.same([await listed("mood"), await listed("id")], ["0A000", "ok"], "ties");
    for (const text of [
      "update r set mood = 'wild', about = 'r', note = repeat(md5(id::text), 10000)",
      `begin; savepoint s; update r set note = ${own}; rollback to s; insert into r values (4); commit`,
      "delete from r where id = 4",
      "alter table r add more timestamptz default now()",
      "begin; create table gone (id int); select quorate.reference_table('gone'); insert into gone values (1); drop table gone; commit",
    ]) {
      await t.resolves(a.query(text), text);
    }
  });

  await t.test("FOR UPDATE locks all copies of a row", async (t) => {
    await a.query(`create function take(k int) returns void language plpgsql as
        'begin perform from r where id = k for update; end';
      create function undone() returns void language plpgsql as
        'begin perform take(1); raise division_by_zero; exception when others then null; end'`);
    await b.query("set lock_timeout = 20");
    const refer = (r: number) => outcome(b, `insert into child values (2, ${r})`);
    const share = () => outcome(b, "select from t, r where t.id = 2 and r.id = 1 for share of r nowait");
    const plain = "select from r where id = 1 for update";
    for (const text of [
      ...[plain, plain, plain], // the last one takes the fast path
      "select from r order by id limit 1 for update skip locked",
      "select from plain join r using (id) for update",
      "select take(1)",
      "declare c cursor for select from r order by id for update; fetch c",
      `set transaction isolation level serializable; ${plain}; select from plain`,
    ]) {
      await a.query("begin");
      await a.query(text);
      t.same([await refer(1), await share(), await refer(3)], ["55P03", "55P03", "ok"], text);
      await a.query("commit");
    }
    await a.query("begin; select from r where id = 1 for no key update");
    t.same([await refer(1), await share()], ["ok", "55P03"]);
    await a.query(`rollback; begin; select undone(); savepoint s; ${plain}; rollback to s`);
    t.equal(await refer(1), "ok", "locks that were given up");
    await a.query("select from loose where size > 0 for update");
    const byName = (name: string) => outcome(b, `insert into child values (2, null, '${name}')`);
    t.same([await byName("it''s\\"), await byName("b")], ["55P03", "ok"], "without a primary key");

    await a.query("rollback");
    await b.query("begin; insert into child values (2, 1)");
    t.equal(await outcome(a, `begin; ${plain} nowait`), "55P03");
  });

  await t.test(
    "the next holder of a lock sees what the last one has written elsewhere; so does a strict reader",
    async (t) => {
      const { request } = ShardSession.prototype;
      t.teardown(() => Object.assign(ShardSession.prototype, { request }));
      await a.query(`create function n_of(k int) returns int stable language sql as 'select n from t where id = k';
      select quorate.shard_function('n_of(int)', 'k')`);
      const [locked, strict] = [
        "begin; select from plain for update;",
        "begin; set local quorate.snapshot = strict;",
      ];
      const reads = ["select n from t where id = 2", "select n_of(2)"];
      for (const [n, read] of [...reads, ...reads].entries()) {
        const [held, goOn] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
        ShardSession.prototype.request = async function (bytes, options) {
          if (bytes.includes("COMMIT PREPARED")) {
            held.resolve();
            await goOn.promise;
          }
          return request.call(this, bytes, options);
        };
        const first = a.query(
          `begin; update plain set id = 1; update t set n = ${n + 1} where id = 2; commit`,
        );
        await held.promise;
        const local = `set local quorate.snapshot = local; ${read}`;
        t.equal(await value(b, local), n, "control: a statement that doesn't wait");
        const second = value(b, `${n < reads.length ? locked : strict} ${read}`);
        const waits = async () => (await onEach("select 1 from pg_locks where not granted"))[1] === 1;
        for (let done = false; !done;) {
          done = await Promise.race([second.then(() => true), waits()]);
        }
        goOn.resolve();
        t.equal(await second, n + 1, read);
        await Promise.all([first, b.query("commit")]);
      }
    },
  );

  await t.test("SET CONSTRAINTS of a function holds on all shards", async (t) => {
    await a.query(`create function defer(what text, fails bool) returns void language plpgsql as $$ begin
      execute 'set constraints ' || what || ' deferred';
      if fails then raise division_by_zero; end if; exception when others then null; end $$`);
    const twice = "insert into pairs values (2, 0), (2, 0)";
    for (const [text, expected] of [
      [`select defer('all', false); ${twice}`, "ok"],
      [`select from t where id = 2; select defer('public.single', false); ${twice}`, "ok"],
      [`select defer('all', true); ${twice}`, "23505"],
      [`savepoint s; select defer('all', false); rollback to s; ${twice}`, "23505"],
      [`set constraints all deferred; ${twice}; do 'begin set constraints all immediate; end'`, "23505"],
    ] as const) {
      t.equal(await outcome(a, `begin; ${text}`), expected, text);
      await a.query("rollback");
    }
  });

  await t.test("set_config() takes the snapshot of a REPEATABLE READ transaction", async (t) => {
    for (const modes of ["", ", read only"]) {
      await b.query("update t set n = 0");
      await a.query(`begin isolation level repeatable read${modes}`);
      await a.query("select set_config('app.tenant', $1, true)", ["2"]);
      await b.query("update t set n = 7");
      t.equal(await value(a, "select n from t where id = 2"), 0, modes);
      await a.query("commit");
    }
  });

  await t.test("a BEFORE statement trigger acts once, or on each shard if it is declared", async (t) => {
    await a.query(`create table counted (id int); select quorate.shard_table('counted', 'id');
      create function once() returns trigger language plpgsql as $$ begin perform pg_notify('counted', random()::text); return null; end $$;
      create trigger once before insert or delete or truncate on counted execute function once()`);
    const wide = ["insert into counted values (1), (2)", "delete from counted", "truncate counted"];
    const heard: unknown[] = [];
    b.on("notification", (message) => heard.push(message.channel));
    await b.query("listen counted; listen over");
    for (const text of wide) {
      t.equal(await outcome(a, text), text.startsWith("truncate") ? "0A000" : "ok", text);
    }
    await a.query("notify over");
    await poll(() => heard.includes("over"), { what: "the last notification", timeoutMs: 30_000 });
    t.same(heard, ["counted", "counted", "over"]);
    await b.query("unlisten *");
    t.equal(await value(a, "select count(*)::int from counted"), 0);
    const narrow = "begin; insert into counted values (1); insert into counted values (2); commit";
    t.equal(await outcome(a, narrow), "ok");
    await a.query("select quorate.shard_function('once()', null)");
    for (const text of wide) {
      t.equal(await outcome(a, text), "ok", text);
    }
  });

  await t.test("a function's query is never the client's, also with its text", async (t) => {
    await a.query(`create function again() returns trigger language plpgsql as
        'begin execute current_query() using 2; return new; end';
      create trigger again before update on t for each row when (new.id = 1) execute function again()`);
    await a.query("insert into t (id) values (1), (2) on conflict do nothing");
    await a.query("update t set n = 9 where id = $1", [1]);
    t.equal(await value(a, "select n from t where id = 2"), 9, "it has run on the shard of its own key");
    await a.query("drop trigger again on t");
  });
});
