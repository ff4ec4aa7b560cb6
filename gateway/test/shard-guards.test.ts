// needs: postgres
/** What keeps a sharded database from answering wrongly without an error. Each refusal stands next to its control. */
import { poll } from "@quorate/common";
import { scramVerifier } from "@quorate/wire/scram.ts";
import type pg from "pg";
import { test } from "tap";
import { startTestGateway } from "./lib/gateway.ts";
import { readable, wire } from "./lib/raw-client.ts";
import { startShards, withoutGathering } from "./lib/shards.ts";

const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];

/** The SQLSTATE, or "ok". */
const codeOf = (client: pg.Client, text: string): Promise<string | undefined> =>
  client.query(text).then(
    () => "ok",
    (error: pg.DatabaseError) => error.code,
  );

/** Key 1 is on s1, and key 2 on s2. */
const add = (id: number) => `update t set n = n + 1 where id = ${id}`;

const schema = `
  create table t (id int primary key, n int);
  create table r (id int, at timestamptz default now());
  select quorate.shard_table('t', 'id'), quorate.reference_table('r');
  insert into t values (1, 0), (2, 0);
  create function own(k int) returns int language sql as 'select n from t where id = k';
  select quorate.shard_function('own(int)', 'k');
  create function total(int) returns bigint language sql as 'select count(*) from t';
  create function same(int) returns int language plpgsql as 'begin return $1; end';
  create operator ## (rightarg = int, function = total);
  create operator #= (rightarg = int, function = same)`;

type Pair = readonly [refused: string, sqlstate: string, control: string];

const manySets = (count: number): string => `begin; ${add(1)}; ${"set local app.x = 1;".repeat(count)}`;
const long = (length: number): string => `select 1 /*${"x".repeat(length)}*/`;

const pairs: readonly Pair[] = [
  [
    "update t set n = length(set_config('app.x', 'a', true))",
    "0A000",
    "with d as (delete from t where id = 0) select",
  ],
  ["begin; prepare transaction 'x'", "0A000", "begin; commit"],
  ["set quorate.everywhere = on", "0A000", "set local quorate.block_timeout = 1"],
  ["set quorate.deciding = 'a'", "0A000", "set local app.deciding = 'a'"],
  ["select set_config('quorate.map', '', true)", "0A000", "select set_config('app.map', '', true)"],
  ["select set_config('quorate.shard', 's2', true)", "0A000", "begin; set local quorate.shard = s2"],
  ["load 'plpgsql'", "0A000", "do 'begin end'"],
  [
    "begin isolation level repeatable read; set transaction snapshot '1-1-1'",
    "0A000",
    "begin isolation level repeatable read; set transaction read only",
  ],
  [
    `begin isolation level repeatable read; set local quorate.snapshot = local; ${add(1)}; ${add(2)}`,
    "0A000",
    `begin isolation level repeatable read; ${add(1)}; ${add(2)}`,
  ],
  ["begin; explain analyze update t set n = 1", "0A000", "begin; explain update t set n = 1"],
  [
    "begin; copy (delete from t returning id) to stdout",
    "0A000",
    "begin; copy (delete from t where id = 2 returning id) to stdout",
  ],
  [
    "begin; set local client_encoding = 'LATIN1'; select 'é'",
    "0A000",
    "begin; set local client_encoding = 'UTF8'; select 'é'",
  ],
  [
    "begin; set local standard_conforming_strings = off; select 'a\\b'",
    "0A000",
    "begin; set local standard_conforming_strings = off; select 'ab'",
  ],
  [
    `begin; ${add(1)}; ${add(2)}; fetch c`,
    "34000",
    `begin; ${add(1)}; declare c cursor for select from t where id = 2; fetch c`,
  ],
  [long(4 * 1024 * 1024), "54000", long(1024 * 1024)],
  [`${manySets(10_000)} ${add(2)}`, "0A000", `${manySets(10)} ${add(2)}`],
  ["select own(2), total(1)", "QR012", "select own(2)"],
  ["select own(2), ## 1", "QR012", "select own(2), #= 1"],
  [
    "do 'declare old int; begin update t set n = 1 returning n into old; exception when others then null; end'",
    "QR012",
    "do 'begin perform 1 / 0; exception when others then null; end'",
  ],
  [
    "prepare p as update t set n = length(set_config('app.x', 'a', true)); execute p",
    "0A000",
    "prepare q as select count(*) from t where id = 2; execute q",
  ],
  ["prepare v (int) as select $1; execute v (total(1))", "QR012", "execute v (own(2))"],
];

test("guards of a sharded database", async (t) => {
  const { servers, addresses, client, raw, onEach } = await startShards(t, withoutGathering);
  const a = await client();
  await a.query(schema);
  /** Nothing stays. */
  const attempt = (text: string) => codeOf(a, text).finally(() => a.query("rollback"));
  const asSuperuser = async (at: number, text: string): Promise<void> => {
    const admin = await servers[at]?.connect("", "app");
    await admin?.query("set quorate.everywhere = on");
    await admin?.query(text).finally(() => admin.end());
  };
  const another = async (config: Record<string, unknown>) => {
    const made = await startTestGateway(addresses.server, config);
    t.teardown(() => made.close());
    return made.client({ user: "app", database: "app" });
  };

  await t.test("statements", async (t) => {
    for (const [refused, sqlstate, control] of pairs) {
      t.same([await attempt(refused), await attempt(control)], [sqlstate, "ok"], refused.slice(0, 100));
    }
    await t.rejects(client({ options: "-c quorate.nested=allow" }), { code: "0A000" });
    await t.resolves(client({ options: "-c quorate.shard=s2" }));
  });

  await t.test("rows of several shards are not fetched in parts", async (t) => {
    const c = await raw();
    t.teardown(() => c.close());
    const end = async (limit: number) => {
      c.send(
        wire.parse("", "update t set n = 0 returning id"),
        wire.bind("", ""),
        wire.execute("", limit),
        wire.sync(),
      );
      return readable(await c.until(1)).at(-2);
    };
    t.match([await end(1), await end(2)], [/C0A000/, "C UPDATE 2"]);
  });

  await t.test("a gateway that doesn't know a shard, or knows of none", async (t) => {
    const partly = await another({ shards: [{ name: "s9", server: addresses.server }] });
    t.same(
      [await codeOf(partly, add(2)), await codeOf(partly, "select from t where id = 1")],
      ["F0000", "ok"],
    );
    const plain = await another({});
    for (const text of [
      "table t",
      "delete from t",
      "insert into t values (1)",
      "copy t to stdout",
      "select own(2)",
      "do 'begin perform from t; end'",
      "prepare p as table t; execute p",
      "discard all",
      "table t",
    ]) {
      t.equal(await codeOf(plain, text), text === "discard all" ? "ok" : "QR012", text);
    }
    for (const text of ["truncate t", "delete from r", "drop table t"]) {
      t.equal(await codeOf(plain, text), "0A000", text);
    }
    t.equal(await codeOf(plain, "commit prepared 'quorate:x'"), "42501");
    t.same([await codeOf(plain, "table r"), await codeOf(plain, "commit prepared 'x'")], ["ok", "42704"]);
  });

  await t.test("a name whose meaning changes without the map", async (t) => {
    await a.query(`
      create role outsider login; create role insider;
      create schema hidden; create table hidden.things (id int); create table things (id int);
      select quorate.shard_table('hidden.things', 'id'); insert into hidden.things values (1), (2);
      grant usage on schema hidden to insider; grant all on hidden.things, things to public`);
    const c = await client({ user: "outsider", options: "-c search_path=hidden,public" });
    const read = "select count(*)::int from things where id = 2";
    t.equal(await value(c, read), 0);
    // As from another database: roles belong to the cluster.
    await Promise.all(servers.map((server) => server.sql("grant insider to outsider")));
    t.equal(await value(c, read), 1);
    t.equal(await value(c, "select count(*)::int from things"), 2);

    const nested = "select current_setting('quorate.nested') from (select count(*) from things) c";
    t.equal(await value(a, nested), "none", "a shard would refuse the other table");
    t.equal(
      await value(a, nested.replace("things", "public.things")),
      "refuse",
      "which costs only where there is one",
    );
  });

  await t.test("functions that a policy calls", async (t) => {
    const secured =
      "begin; alter table t enable row level security, force row level security; create policy p on t using";
    const view = (call: string) => `create view v as select ${call} as n; `;
    const read = (policy: string, before = "") =>
      attempt(
        `${secured.replace("begin; ", `begin; ${before}`)} (${policy}); select own(2) from t where id = 2`,
      );
    await a.query(`
      create table u (id int); select quorate.shard_table('u', 'id');
      create function others(k int) returns bigint language sql as 'select count(*) from u where id = k';
      select quorate.shard_function('others(int)', 'k');
      create function all_others(int) returns bigint language sql as 'select count(*) from u';
      create operator ### (rightarg = int, function = all_others)`);
    t.same([await read("others(1) = 0"), await read("same(0) = 0")], ["QR012", "ok"], "a declared one");
    t.same([await read("### 1 = 0"), await read("#= 0 = 0")], ["QR012", "ok"], "behind an operator");
    const behindView = (call: string) => read("(select n from v) = 0", view(call));
    t.same(
      [await behindView("all_others(1)"), await behindView("same(0)")],
      ["QR012", "ok"],
      "behind a view",
    );
  });

  await t.test("the copies of a reference table get the same time", async (t) => {
    await a.query(
      `begin; ${add(2)}; select pg_sleep(0.01); insert into r values (1); commit; insert into r values (2, 'now')`,
    );
    const [one, other] = await onEach("select string_agg(at::text, ',' order by id) from r");
    t.equal(one, other);
    const byDefault = (body: string) =>
      attempt(`begin; create function stamp() returns timestamptz stable language plpgsql as 'begin return ${body}; end';
        alter table r alter at set default stamp(); insert into r values (3)`);
    t.same([await byDefault("statement_timestamp()"), await byDefault("now()")], ["0A000", "ok"]);
    const byTrigger = (body: string) =>
      attempt(`begin; create function stamp() returns trigger language plpgsql as 'begin new.at = ${body}; return new; end';
        select quorate.shard_function('stamp()', null);
        create trigger stamp before update on r for each row execute function stamp(); update r set id = id`);
    // Without calls, the copies have no common clock_timestamp().
    t.same([await byTrigger("timeofday()"), await byTrigger("clock_timestamp()")], ["0A000", "0A000"]);
  });

  await t.test("a block does the same on all shards", async (t) => {
    const comment = (text: string) =>
      codeOf(a, `do $$ begin execute format('comment on table r is %L', ${text}); end $$`);
    t.same([await comment("gen_random_uuid()"), await comment("now()")], ["40001", "ok"]);
    await a.query(
      "do $$ begin create role ro login password 'secret'; exception when duplicate_object then null; end $$",
    );
    const [one, other] = await onEach("select rolpassword from pg_authid where rolname = 'ro'");
    t.equal(one, other);
    const salt = Buffer.from(String(one).split(/[$:]/)[2] ?? "", "base64");
    t.equal(one, scramVerifier("secret", salt), "it is the verifier of that password");
  });

  await t.test("a function for a key makes temporary tables only for its transaction", async (t) => {
    await a.query(`create function scratch(k int, ending text) returns void language plpgsql as
        'begin execute ''create temp table s () '' || ending; end'; select quorate.shard_function('scratch(int, text)', 'k')`);
    const calls = ["2, ''", "2, 'on commit drop'", "1, ''"];
    for (const [at, call] of calls.entries()) {
      t.equal(await attempt(`begin; select scratch(${call})`), at === 1 ? "ok" : "QR011", call);
    }
  });

  await t.test("a function's temporary table is never taken for the sharded table of its name", async (t) => {
    await a.query(`create procedure stage() language plpgsql as 'begin create temp table t (like public.t); end';
      create function stage_at(k int) returns void language plpgsql as 'begin create temp table t () on commit drop; end';
      select quorate.shard_function('stage_at(int)', 'k')`);
    for (const texts of [
      ["begin", "call stage()", "delete from t", "commit"],
      ["create temp table other ()", "select 1", "call stage()", "delete from t"],
    ]) {
      const c = await client();
      for (const text of texts) {
        await c.query(text);
      }
      await c.end();
    }
    t.equal(await attempt("begin; select stage_at(2); delete from t"), "QR012");
    t.same(await onEach("select count(*)::int from public.t"), [1, 1]);
  });

  await t.test("signals reach the shard that works", async (t) => {
    for (const [signal, sqlstate] of [
      ["cancel", "57014"],
      ["terminate", "57P01"],
    ]) {
      const [holder, waiter, caller] = [await client(), await client(), await client()];
      await holder.query(`begin; ${add(2)}`);
      const waiting = codeOf(waiter, add(2));
      const waits = async () => (await onEach("select 1 from pg_locks where not granted"))[1] === 1;
      await poll(waits, { what: "a wait for a lock", timeoutMs: 20_000 });
      const { processID } = waiter as unknown as { processID: number };
      const stranger = await client({ user: "outsider" });
      t.equal(
        await value(stranger, `select pg_${signal}_backend(${processID})`),
        false,
        "not for another role",
      );
      const { rows } = await caller.query(`select pg_${signal}_backend($1) as done`, [processID]);
      t.same(rows, [{ done: true }]);
      await holder.query("rollback");
      t.equal(await waiting, sqlstate);
    }
  });

  await t.test("commits that fail at their decider", async (t) => {
    await a.query(`create table ends (id int, n int, unique (id, n) deferrable initially deferred);
      select quorate.shard_table('ends', 'id');
      create function die() returns trigger language plpgsql as
        'begin perform pg_terminate_backend(pg_backend_pid()); return null; end';
      create constraint trigger dies after insert on ends initially deferred
        for each row when (new.n < 0) execute function die()`);
    const insert = async (atHome: string) =>
      codeOf(await client(), `insert into ends values ${atHome}, (2, 0)`);
    t.equal(await insert("(1, 0), (1, 0)"), "23505", "a deferred constraint");
    t.equal(await insert("(1, -1)"), "40001", "it is lost before the commit");
    const admin = await servers[0]?.connect("", "app");
    await admin?.query("begin; lock quorate.decisions in share mode");
    const lost = insert("(1, 0)");
    await servers[0]?.untilValue("select count(*) from pg_locks where not granted", "1");
    await admin?.query("select pg_terminate_backend(pid, 10000) from pg_locks where not granted; rollback");
    t.equal(await lost, "40001", "it is lost, and asked again");
    await asSuperuser(0, `update quorate.decisions_kept set since_ms = ${Number.MAX_SAFE_INTEGER}`);
    t.equal(await insert("(1, 0)"), "40001", "the decision comes too late");
    await asSuperuser(0, "update quorate.decisions_kept set since_ms = 0");
    t.equal(await insert("(1, 0)"), "ok");
    t.same(await onEach("select count(*)::int from ends"), [1, 1]);
  });

  await t.test("an index that was built on only some shards is completed", async (t) => {
    await a.query("create table twins (id int); select quorate.shard_table('twins', 'id')");
    await a.query("insert into twins values (1), (2), (2)");
    const build = (words = "") => a.query(`create unique index concurrently ${words} single on twins (id)`);
    const hint = /IF NOT EXISTS/;
    await t.rejects(build(), { code: "23505", where: /on shard s2/, hint });
    await t.rejects(build(), { code: "42P07", hint }, "who has missed that error hears of it");
    await a.query("delete from twins where id = 2");
    t.equal((await build("if not exists")).command, "CREATE");
    const valid = "select string_agg(indisvalid::text, ' ') from pg_index where indrelid = 'twins'::regclass";
    t.same(await onEach(valid), ["true", "true"]);
    t.equal(await codeOf(a, "insert into twins values (2), (2)"), "23505");
    await t.resolves(build("if not exists"));
  });

  await t.test("shards that differ", async (t) => {
    const update = "begin; update r set id = id";
    t.equal(await attempt(update), "ok");
    await asSuperuser(1, "delete from r where id = 2");
    t.equal(await attempt(update), "XX001");

    await asSuperuser(1, "create index concurrently half on t (n)");
    await t.rejects(a.query("create index concurrently half on t (n)"), {
      code: "42P07",
      where: /after it was done on s1/,
    });
    await t.resolves(a.query("drop index concurrently half"));

    t.equal(await codeOf(a, "create table one ()"), "ok");
    await asSuperuser(1, "update pg_proc set prosrc = prosrc || ' ' where proname = 'same'");
    await t.rejects(a.query("create table two ()"), { code: "40001", message: /definitions would differ/ });
  });
});
