// needs: postgres
/** What a shard can't answer from its own rows is an error, and a STABLE function has its statement's snapshot. */
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { startShards, withoutCalls } from "./lib/shards.ts";

/** The first value of the last statement, or the SQLSTATE. */
const outcome = (client: pg.Client, text: string, values: unknown[] = []): Promise<string | undefined> =>
  client.query({ text, values, rowMode: "array" }).then(
    (result) => String([result].flat().at(-1)?.rows[0]?.[0] ?? "ok"),
    (error: unknown) => codeOf(error),
  );

const code = (body: string): string => `language plpgsql as $$ declare found int; begin ${body}; end $$`;

test("promises of shards", async (t) => {
  const { servers, client, onEach } = await startShards(t, { shards: 3, ...withoutCalls });
  const [a, b] = [await client(), await client()];
  await a.query(`create table t (id int primary key, n int, friend int); select quorate.shard_table('t', 'id');
    insert into t select id, 1 from generate_series(1, 30) id; create table single (n int); insert into single values (0)`);
  const keys = (await onEach("select array_agg(id order by id) from t")) as number[][];
  const [[home = 0, alsoHome = 0] = [], [away = 0, alsoAway = 0] = [], [far = 0, alsoFar = 0] = []] = keys;
  /** Nothing stays. */
  const attempt = (text: string) => outcome(a, `begin; ${text}`).finally(() => a.query("rollback"));
  t.afterEach(() => Promise.all([a, b].map((each) => each.query("rollback; reset all"))));

  await t.test("declared code that can't make a call can't ask for a key of another shard", async (t) => {
    await a.query(`create function run(k int, other int, what text) returns int ${code("execute what using k, other; return 1")};
      create function transfer(k int, other int) returns int
        ${code("update t set n = n - 1 where id = k; update t set n = n + 1 where id = other; return 1")};
      create procedure give(k int, other bigint) language sql as 'update t set n = 2 where id = other';
      create function greet() returns trigger ${code("perform from t where id = new.friend; return new")};
      select quorate.shard_function('run(int, int, text)', 'k'), quorate.shard_function('transfer(int, int)', 'k'),
        quorate.shard_function('give(int, bigint)', 'k'), quorate.shard_function('greet()', null)`);
    const run = (what: string) => `select run(KEY, OTHER, '${what}')`;
    const pairs = [home, home, home, alsoHome, home, away, away, away, away, alsoAway, away, home];
    const each = async (text: string) => {
      const found: unknown[] = [];
      for (let at = 0; at < pairs.length; at += 2) {
        const filled = text.replaceAll("KEY", `${pairs[at]}`).replaceAll("OTHER", `${pairs[at + 1]}`);
        found.push((await attempt(filled))?.replace(/^1$/, "ok"));
      }
      return found.join();
    };
    const befriend = "update t set friend = OTHER where id = KEY;";
    for (const scans of [
      "indexscan = off; set enable_bitmapscan = off",
      "seqscan = off",
      "indexscan = off",
    ]) {
      await a.query(`reset all; set enable_${scans}`);
      for (const text of [
        "select transfer(KEY, OTHER)",
        run("select id from t where $2 = id"),
        run("select n from t where id in ($1, $2) limit 1"),
        run("delete from t where id = $1 or (id = $2 and n > 0)"),
        `${befriend} ${run("select from t where id = (select friend from t where id = $1)")}`,
        `${befriend} ${run("select from t a, lateral (select from t where id = a.friend offset 0) b where a.id = $1")}`,
        run("select (select n from t where id = k) from unnest(array[$1, $2]) k"),
        run("do $b$ begin perform from t where id = OTHER; exception when others then null; end $b$"),
        `create trigger greet before update on t for each row execute function greet(); ${befriend}`,
      ]) {
        t.equal(await each(text), "ok,ok,QR012,ok,ok,QR012", `${scans}: ${text}`);
      }
    }
    for (const what of [
      "select from t where id = $1 and id in ($1, $2)",
      "select from t where id = any (array[$1, null]) and id <> $2",
      "select from t where n = $2",
      "select case when random() > 2 then (select n from t where id = $2) end",
    ]) {
      t.equal(await each(run(what)), "ok,ok,ok,ok,ok,ok", what);
    }
    for (const join of [
      "select count(*) from t a, lateral (select from t where id = a.id offset 0) b",
      "select sum((select n from t where id = a.id)) from t a",
    ]) {
      t.equal(await attempt(`select run(${away}, 0, '${join}')`), "1", `whatever plan a join has: ${join}`);
      const computed = join.replace("a.id", `a.id * 0 + ${home}`);
      t.equal(await attempt(`select run(${away}, 0, '${computed}')`), "QR012", "control: a computed key");
    }
    t.equal(await each("call give(KEY, OTHER)"), "ok,ok,QR012,ok,ok,QR012", "a procedure keeps to its shard");
    await a.query(`create table parts (gone int, id int, n int) partition by list (n); alter table parts drop gone;
      create table part partition of parts default; select quorate.shard_table('parts', 'id');
      create function look() returns trigger ${code("perform from parts where id = new.n; return new")};
      select quorate.shard_function('look()', null);
      create trigger look before insert on parts for each row execute function look()`);
    t.equal(await each("insert into parts values (KEY, OTHER)"), "ok,ok,QR012,ok,ok,QR012", "a partition");
    const cached = `select transfer(${away}, ${away});`.repeat(8);
    t.equal(await attempt(`${cached} select transfer(${away}, ${far})`), "QR012", "with a generic plan");
  });

  await t.test("an undeclared function that declared code calls must name the key", async (t) => {
    await a.query(`create table children (id int); select quorate.shard_table('children', 'id');
      alter table children add foreign key (id) references t on delete cascade;
      create function share(k int) returns int ${code("update t set n = n where id = k; return helper(k)")};
      create function shares() returns trigger ${code("found := helper(new.id); return new")};
      select quorate.shard_function('share(int)', 'k'), quorate.shard_function('shares()', null);
      create function whole() returns int language sql as 'select sum(n)::int from t'`);
    const sql = (text: string) => `language sql as '${text}'`;
    for (const [body, wanted] of [
      [sql("select sum(n)::int from t"), "QR012"],
      ["return (select sum(n) from t)", "QR012"],
      ["return whole() + k", "QR012"],
      [`immutable ${code("return whole()")}`, "QR012"],
      [code("delete from t where n = 7; return 1"), "QR012"],
      [code("return whole(); exception when others then return 1"), "QR012"],
      [sql("select count(*)::int from t where id = k or n = 1"), "QR012"],
      [sql("select n / (select sum(n)::int from t) from t where id = k"), "QR012"],
      [sql("select n from t where id = k"), "1"],
      [sql("select count(*)::int from t left join children using (id) where id = k"), "1"],
      [sql("select n + (select count(*)::int from children c where c.id = t.id) from t where id = k"), "1"],
      [
        `set plan_cache_mode = force_generic_plan ${code("return (select n from t where k is null or id = k)")}`,
        "1",
      ],
      [code("insert into children values (k); delete from t where id = k; return 1"), "1"],
      ["return run(k, 0, 'select from t')", "1"],
    ] as const) {
      await a.query(`create or replace function helper(k int) returns int ${body}`);
      t.same(
        [await attempt(`select share(${home})`), await attempt(`select share(${away})`)],
        [wanted, wanted],
        body,
      );
    }
    const fired = `create trigger shares after update on t for each row execute function shares();
      update t set n = 1 where id = ${away}`;
    t.equal(await attempt(fired), "ok", "control");
    await a.query("create or replace function helper(k int) returns int return whole()");
    t.equal(await attempt(fired), "QR012", "in a trigger");
    const inWorker = "alter function whole() parallel safe; set local debug_parallel_query = on";
    await a.query(`create function far_sum(k int) returns int parallel safe ${code("return (select whole() from t where id = k)")};
      select quorate.shard_function('far_sum(int)', 'k')`);
    t.equal(await attempt(`${inWorker}; select far_sum(${away})`), "QR012", "with parallel workers");
    t.equal(await attempt("select whole()"), "30", "by itself it asks all shards");
    await a.query("drop table children");
  });

  await t.test("no code of a client turns the guards off", async (t) => {
    const count = "return (select count(*) from t)";
    const made = (body: string, clause = "") =>
      `set local check_function_bodies = off; create function f() returns int ${clause} ${code(body)}; select f()`;
    for (const text of [
      made(count, "set quorate.nested = allow"),
      made(count, "immutable set quorate.nested = allow"),
      made("return 1", "set quorate.map = ''"),
      made(`set local quorate.nested = allow; ${count}`),
      made(`reset quorate.nested; ${count}`),
      made(`perform set_config('quorate.nested', null, true); ${count}`),
      made(`begin set quorate.nested = allow; found := (select count(*) from t); raise 'undo';
        exception when others then return found; end`),
      "select set_config('quorate.' || 'nested', 'allow', false)",
      "select set_config(name, '', true) from (values ('quorate.branch')) v (name)",
    ]) {
      t.equal(await attempt(text), "42501", text);
    }
    t.equal(await outcome(a, "select set_config($1, 'allow', false)", ["quorate.nested"]), "42501");
    t.equal(await attempt(made(`reset all; ${count}`, "set quorate_sharding.one_shard = on")), "30");
  });

  await t.test("a plain oid names no table", async (t) => {
    await a.query(`create table ids (id int, number oid, name regclass); select quorate.shard_table('ids', 'id');
      create view numbers as select id, number from ids`);
    const [file, table] = [
      await outcome(a, "select lo_create(0)"),
      await outcome(a, "select 't'::regclass::oid"),
    ];
    await a.query("insert into ids values ($1, $2, 't'), ($3, $4, 't')", [home, file, away, table]);
    for (const text of [
      `insert into ids values (${away}, 't'::regclass)`,
      `insert into ids values (${home}, 1), (${away}, 't'::regclass::oid)`,
      `update ids set number = tableoid where id = ${away}`,
      `update ids set number = (select oid from pg_class where relname = 't') where id = ${away}`,
      `select number::regclass from numbers where id = ${away}`,
      "select count(*) from ids where number = 't'::regclass",
      `select relname from ids join pg_class c on c.oid = number where id = ${away}`,
    ]) {
      t.equal(await attempt(text), "0A000", text);
    }
    for (const [text, wanted] of [
      ["select count(*) from ids where name = 't'::regclass", "2"],
      ["select count(*) from ids join pg_largeobject_metadata m on m.oid = number", "1"],
      [`insert into ids values (${away}, 'int'::regtype) returning number::regtype`, "integer"],
    ] as const) {
      t.equal(await attempt(text), wanted, text);
    }
  });

  const gate = await (servers[0] as (typeof servers)[0]).connect("", "app");
  t.teardown(() => gate.end());
  const pause = "perform pg_advisory_xact_lock_shared(1)";
  const total = "(select sum(n) from t)";
  const growth = code(`found := ${total}; ${pause}; return ${total} - found`);
  await a.query(`create function growth() returns int stable ${growth}; create function seen() returns int ${growth};
    create function total() returns int stable ${code(`return ${total}`)};
    create function late() returns int stable ${code(`${pause}; return ${total}`)};
    create function around() returns int stable ${code(`found := total(); perform seen(); return total() - found`)};
    create function assigns() returns int ${code("found := growth(); return found")};
    create function with_single() returns int stable ${code(`found := total(); ${pause}; return (select n from single)`)}`);
  const until = (text: string, wanted: string) =>
    poll(async () => (await onEach(text)).join() === wanted, { what: text, timeoutMs: 60_000 });
  const waits = "select count(*)::int from pg_locks where not granted";
  const open = "select count(*)::int from pg_stat_activity where usename = 'app' and xact_start is not null";
  const add = (id: number) => `update t set n = n + 1 where id = ${id}`;
  /** While its function pauses, others commit. */
  const during = async (text: string, ...writes: string[]) => {
    await gate.query("select pg_advisory_lock(1)");
    const answer = outcome(a, text);
    await Promise.race([answer, until(waits, "1,0,0")]);
    for (const write of writes) {
      await b.query(write);
    }
    await gate.query("select pg_advisory_unlock(1)");
    return answer;
  };

  await t.test("a STABLE function has the snapshot of its statement", async (t) => {
    const writes = [add(home), add(away), `${add(away)}; ${add(far)}`, `${add(home)}; ${add(far)}`];
    for (const [text, wanted] of [
      ["select seen()", "6"],
      ["set local quorate.snapshot = local; select growth()", "6"],
      ...Array.from({ length: 3 }, () => ["select growth()", "0"] as const), // the last one takes the fast path
      ["select around()", "0"],
      ["select assigns()", "0"],
      ["select total() - late()", "0"],
      ["select sum(n) - late() from t", "0"],
      ["select growth() from single", "0"],
      [`begin; ${add(alsoAway)}; select growth()`, "0"],
      ["begin; select total(); select total() - late()", "0"],
    ] as const) {
      t.equal(await during(text, ...writes), wanted, text);
      await a.query("commit");
      t.same(await onEach(open), [0, 0, 0], "no shard keeps a transaction");
    }
    t.equal(await during("select with_single()", "update single set n = 1"), "0");
    await a.query("begin");
    const before = Number(await outcome(a, "select total()"));
    await b.query(add(far));
    t.equal(await outcome(a, "select total()"), `${before + 1}`, "the next statement has its own");
  });

  await t.test("also if the statement has read a table before the function asks", async (t) => {
    await a.query(`create view totals as select sum(n) from t;
      create function by_view() returns int stable begin atomic select sum from totals; end;
      create function later() returns int stable ${code(`perform from single; ${pause}; return by_view()`)}`);
    for (const read of [
      "select late() from single",
      "begin; select from single; select late() from single",
      `begin; ${add(home)}; select from t where id = ${away}; select late() - 1 from single`,
      "begin; select from single; select later()",
      `begin; select from single; select late() from t where id in (${home}, ${away}) order by id limit 1`,
    ]) {
      const before = await outcome(b, "select total()");
      t.equal(await during(read, add(far), `${add(alsoHome)}; ${add(far)}`), before, read);
      await a.query("commit");
      t.same(await onEach(open), [0, 0, 0], "no shard keeps a transaction");
    }
  });

  await t.test("if its text doesn't show that it asks, the statement is repeated, or fails", async (t) => {
    const hidden = `${pause}; execute format('select sum(n) from %I', 't') into found; return found`;
    await a.query(`create function hidden() returns int stable ${code(hidden)}`);
    const [read, transfer] = ["select hidden() from single", `${add(home)}; ${add(far)}`];
    t.equal(await during(read, transfer), await outcome(b, "select total()"));
    await a.query("begin; update single set n = n");
    t.equal(await during(read, transfer), "40001");
  });

  await t.test("a function that reads no sharded table asks no other shard", async (t) => {
    await a.query(
      `create function plain() returns int stable ${code("/* not from t */ return (select 7 as t from single)")}`,
    );
    t.equal(await outcome(a, "begin; select plain() from single"), "7");
    t.same(await onEach(open), [1, 0, 0]);
  });

  await t.test(
    "a cursor's function keeps its snapshot while the transaction does other things",
    async (t) => {
      for (const source of [
        "generate_series(1, 9)",
        "single, generate_series(1, 9)",
        "t order by id",
        `t, generate_series(1, 9) where id in (${home}, ${away}) order by id`,
      ]) {
        const before = await outcome(b, "select total()");
        await a.query("begin");
        await a.query(`declare c cursor for select total() from ${source}`);
        const fetched: unknown[] = [];
        for (const between of [
          "select count(*) from t",
          add(far),
          `savepoint s; ${add(away)}; rollback to s`,
          `do $$ begin for i in 1..70 loop perform count(*) from t; end loop; end $$`,
        ]) {
          await b.query(`${add(alsoHome)}; ${add(alsoAway)}; ${add(alsoFar)}`);
          await a.query(between);
          fetched.push(await outcome(a, "fetch c"));
        }
        await a.query("commit");
        t.same([...new Set(fetched)], [before], source);
        t.same(await onEach(open), [0, 0, 0], "no shard keeps a transaction");
      }
    },
  );

  await t.test(
    "such a cursor gives all its rows, although its client reads between two fetches",
    async (t) => {
      await a.query(`create table chores (tenant int not null); select quorate.shard_table('chores', 'tenant');
      create table notes (id int primary key);
      create function chores_of(p int) returns bigint language plpgsql stable as
        'begin return (select count(*) from chores where tenant = p); end'`);
      await a.query(`insert into notes select generate_series(1, 8);
      insert into chores select i from generate_series(1, 8) i, generate_series(1, 3)`);
      const declare = "declare c cursor for select id, chores_of(id) from notes order by id";
      const rows: unknown[] = [];
      for (const text of [
        "begin",
        declare,
        "fetch 2 from c",
        "select count(*) from chores",
        "fetch 2 from c",
        "commit",
      ]) {
        rows.push(...(await a.query({ text, rowMode: "array" })).rows.map(String));
      }
      t.same(rows, ["1,3", "2,3", "24", "3,3", "4,3"]);
    },
  );

  await t.test("a procedure's COMMIT ends its transactions on the other shards", async (t) => {
    await a.query(`create procedure work() ${code(`found := total(); commit; ${pause}; found := total()`)}`);
    await gate.query("select pg_advisory_lock(1)");
    const answer = outcome(a, "call work()");
    await until(waits, "1,0,0");
    await until(open, "1,0,0");
    await gate.query("select pg_advisory_unlock(1)");
    t.equal(await answer, "ok");
  });

  await t.test("set_config() makes later transactions on several shards SERIALIZABLE", async (t) => {
    const two = `select from t where id = ${home}; select from t where id = ${away}`;
    t.equal(
      await attempt(`select set_config('transaction_isolation', 'serializable', true); ${two}`),
      "25001",
    );
    for (const text of [two, "select count(*) from t", "select total()", "update t set n = n"]) {
      await a.query("set default_transaction_isolation = 'read committed'");
      const wanted = await attempt(text);
      await a.query("select set_config($1, 'serializable', false)", ["default_transaction_isolation"]);
      t.same([await attempt(text), await outcome(a, text)], [wanted, wanted], text);
    }
    t.equal(await attempt(`select set_config('app.tenant', '1', true); ${two}`), "ok");
  });

  await t.test("a snapshot loses a dropped partition as on one server", async (t) => {
    await servers[0]?.sql("create database plain");
    const plain = await Promise.all(
      [0, 1].map(() => (servers[0] as (typeof servers)[0]).connect("", "plain")),
    );
    t.teardown(() => Promise.all(plain.map((each) => each.end())));
    const counts = async (reader: pg.Client, writer: pg.Client, place: string) => {
      await writer.query(`create table p (id int) partition by list ((id % 3)); create table p0 partition of p for values in (0);
        create table p1 partition of p for values in (1); create table p2 partition of p default; ${place};
        insert into p select generate_series(1, 30)`);
      await reader.query("begin isolation level repeatable read read only; select from pg_am");
      await writer.query("drop table p0; alter table p detach partition p1");
      return outcome(reader, "select count(*) from p");
    };
    const sharded = await counts(a, b, "select quorate.shard_table('p', 'id')");
    t.same([sharded, await counts(...(plain as [pg.Client, pg.Client]), "")], ["10", "10"]);
  });
});
