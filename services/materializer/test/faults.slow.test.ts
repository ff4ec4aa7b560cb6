// needs: postgres
/** What a workflow does when slots, rows or definitions aren't what its streams expect. */
import { createLoggerTo, poll, sleep } from "@quorate/common";
import type pg from "pg";
import tap, { type Test, test } from "tap";
import { paced } from "../src/pace.ts";
import { connect } from "../src/server.ts";
import { Ledger } from "../src/stream/ledger.ts";
import { tablesMover } from "./lib/tables-mover.ts";
import { ownServer, startLeader, Workbench, type WorkbenchOptions } from "./lib/workbench.ts";

const leader = await startLeader(tap);
const table = "create table t (k int primary key, v text, u int unique)";
const rows = "insert into t select k, 'row ' || k, k from generate_series(1, 2000) k; analyze t";
const contents = async (client: pg.Client): Promise<unknown> =>
  (await client.query("select count(*), md5(string_agg(t::text, '' order by k)) from t")).rows[0];
let count = 0;

type Options = Omit<WorkbenchOptions, "moverOf"> & {
  readonly schema?: string;
  readonly hold?: () => Promise<void>;
  readonly commit?: () => Promise<void>;
};

/** One table on its way from one database into another. */
async function moving(
  t: Test,
  { schema = table, hold = async () => undefined, commit, ...options }: Options = {},
) {
  const name = `w${++count}`;
  const [source, target] = (await Promise.all(
    ["old", "new"].map(async (side) => {
      await leader.sql(`create database ${name}_${side}`);
      const client = await leader.connect("", `${name}_${side}`);
      await client.query(schema);
      return client;
    }),
  )) as [pg.Client, pg.Client];
  await source.query(rows);
  const sides = { old: [ownServer(leader, `${name}_old`)], new: [ownServer(leader, `${name}_new`)] };
  const mover = tablesMover({ sides, tables: ["t"], hold, commit, open: () => undefined });
  const bench = await Workbench.open(t, leader, { ...options, moverOf: () => mover });
  t.after(async () => {
    await bench.order(name, (await bench.show(name))["serving"] === "old" ? "cancel" : "complete");
  });
  await bench.start(name, "tables", {});
  const untilProblem = async (pattern: RegExp): Promise<string> =>
    (await bench.until(name, `to say ${pattern}`, ({ problem }) => pattern.test(problem)))["problem"];
  const slots = async (call: string): Promise<void> => {
    bench.kill();
    await leader.untilValue("select count(*) from pg_replication_slots where active", "0");
    const client = (await bench.show(name))["serving"] === "old" ? source : target;
    await client.query("update t set v = 'unheard' where k = 7");
    await client.query(`select ${call} from pg_replication_slots where database = current_database()`);
    bench.restart();
  };
  return { name, source, target, bench, untilProblem, slots };
}

for (const isOld of [false, true]) {
  test(`a death during the copy costs one chunk${isOld ? ", also with a ledger of release 0.1" : ""}`, async (t) => {
    const limits = { chunkBytes: 10_000, snapshotMs: 60_000, sessions: 1 };
    const schema = `${table}; create function slow(k int) returns boolean language sql
    return k < 1000 or current_database() like '%old' or pg_advisory_xact_lock_shared(1) is not null;
    alter table t add check (slow(k)); select pg_advisory_lock(1)`;
    const { name, source, target, bench } = await moving(t, { limits, schema });
    await leader.untilValue("select count(*) from pg_locks where locktype = 'advisory' and not granted", "1");
    bench.kill();
    const versions = "select array_agg(xmin::text order by k) as all from t where k between 2 and 800";
    const before = (await target.query(versions)).rows[0].all;
    t.equal(before.length, 799);
    if (isOld) {
      const withoutColumn = await target.query(
        `update ledger set copied = (select jsonb_object_agg(key, value - 'by') from jsonb_each(copied))
     where jsonb_path_exists(copied, '$.*.by')`,
      );
      t.equal(withoutColumn.rowCount, 1);
    }
    await source.query("update t set v = 'later' where k in (1, 1999); update t set k = -5 where k = 1998");
    await target.query("select pg_advisory_unlock(1)");
    bench.restart();
    t.match(await bench.untilFollowing(name), { compared: "equal" });
    t.same((await target.query(versions)).rows[0].all, before, "what was copied has stayed");
    t.same(await contents(target), await contents(source));
  });
}

test("a chunk doesn't commit before the one before it", async (t) => {
  const limits = { chunkBytes: 10_000, snapshotMs: 60_000, sessions: 2 };
  const schema = `${table}; create function slow(k int) returns boolean language sql
    return k <> 1000 or current_database() like '%old' or pg_advisory_xact_lock_shared(1) is not null;
    alter table t add check (slow(k)); select pg_advisory_lock(1)`;
  const { name, source, target, bench } = await moving(t, { limits, schema });
  await leader.untilValue("select count(*) from pg_locks where locktype = 'advisory' and not granted", "2");
  const [{ count, last }] = (await target.query("select count(*)::int, max(k) as last from t")).rows;
  t.ok(count === last && last < 1000, `the rows up to ${last} are there, and no others`);
  bench.kill();
  await target.query("select pg_advisory_unlock(1)");
  bench.restart();
  t.match(await bench.untilFollowing(name), { compared: "equal" });
  t.same(await contents(target), await contents(source));
});

test("steps are logged again when a failure is over", async (t) => {
  const lines: string[] = [];
  const logger = createLoggerTo({ write: (line) => void lines.push(line) }, { name: "test" });
  let holds = 0;
  const hold = () => (++holds === 1 ? Promise.reject(new Error("held up")) : Promise.resolve());
  const { name, bench } = await moving(t, { logger, hold });
  await bench.untilFollowing(name);
  await t.rejects(bench.order(name, "switch"), /held up/);
  await bench.order(name, "switch");
  t.match(lines.join(""), /step: decide.*step: open/s);
});

test("a throttle holds the copy back", async (t) => {
  const gate = Promise.withResolvers<void>();
  const schema = `${table}; alter table t add pad text default repeat('x', 2000)`;
  const { name, bench } = await moving(t, { schema, beforeStep: () => gate.promise });
  const throttle = (most: string) => leader.sql(`select quorate.throttle_workflow('${name}', '${most}')`);
  await t.rejects(throttle("5kB"), /too little/);
  await throttle("1MB");
  const sinceMs = performance.now();
  gate.resolve();
  t.match(await bench.untilFollowing(name), { compared: "equal", most_bytes_per_second: "1048576" });
  t.ok(performance.now() - sinceMs > 3_000, "4 MB can't have come sooner");
});

test("an automatic throttle times commits at the source, and paces the copy", async (t) => {
  const gate = Promise.withResolvers<void>();
  const schema = `${table}; alter table t add pad text default repeat('x', 2000)`;
  const { name, bench, source, target } = await moving(t, { schema, beforeStep: () => gate.promise });
  const isPaced = "current_setting('quorate.background_cores') <> '0'";
  await target.query(`alter table t add check (${isPaced})`);
  await t.rejects(target.query("insert into t values (0)"), /check constraint/, "control: another session");
  await leader.sql(`select quorate.throttle_workflow('${name}', 'auto')`);
  gate.resolve();
  const timing = "select from pg_stat_activity where query ~ '^begin; .*clock_timestamp'";
  await poll(async () => (await source.query(timing)).rowCount === 1, {
    what: "a commit",
    timeoutMs: 60_000,
  });
  t.match(await bench.untilFollowing(name), { compared: "equal", spares_sources: true });
});

test("a foreign server isn't paced, because our role may lack the right to that setting", async (t) => {
  const over = new AbortController();
  t.teardown(() => over.abort());
  const coresOn = async (isOurs: boolean): Promise<number> => {
    const session = await connect(paced({ ...ownServer(leader, "postgres"), isOurs }), over.signal);
    return (await session.query("select current_setting('quorate.background_cores')::float8 as cores"))
      .rows[0].cores;
  };
  t.equal(await coresOn(false), 0);
  t.ok((await coresOn(true)) > 0, "control");
});

test("paced sessions share their limit of processor time", async (t) => {
  const over = new AbortController();
  t.teardown(() => over.abort());
  const sessions = await Promise.all(
    [1, 2, 3].map(() => connect(ownServer(leader, "postgres"), over.signal)),
  );
  const usedSql = "select split_part(pg_read_file('/proc/self/schedstat'), ' ', 1)::float8 / 1e6 as ms";
  const work = async (session: pg.Client): Promise<number> => {
    const usedMs = async (): Promise<number> => (await session.query(usedSql)).rows[0].ms;
    await session.query("set quorate.background_cores = 0.1");
    const beforeMs = await usedMs();
    await session.query("select count(distinct md5(n::text)) from generate_series(1, 50000) n");
    return (await usedMs()) - beforeMs;
  };
  const sinceMs = performance.now();
  const usedMs = (await Promise.all(sessions.map(work))).reduce((sum, each) => sum + each);
  const cores = usedMs / (performance.now() - sinceMs);
  t.ok(cores > 0 && cores < 0.15, "a busy machine can only lower this", { cores });
});

test("rows exchange unique values and keys, a transaction is larger than a group, a table is truncated", async (t) => {
  const { name, source, target, bench } = await moving(t);
  await bench.untilFollowing(name);
  for (const sql of [
    "update t set u = 0 where k = 1; update t set u = 1 where k = 2; update t set u = 2 where k = 1",
    "update t set k = 0 where k = 3; update t set k = 3 where k = 4; update t set k = 4 where k = 0",
    "update t set v = repeat(md5(v), 100); update t set v = v || '!'",
    "delete from t where k = 5; truncate t; insert into t values (5)",
  ]) {
    await source.query(sql);
    t.match(await bench.order(name, "compare"), { problem: null });
    t.same(await contents(target), await contents(source), sql);
  }
});

test("an index includes the key, and casts from text don't read what their types write", async (t) => {
  const schema = `create type level as enum ('low');
    create function no_level(text) returns level return null::level; create cast (text as level) with function no_level;
    create table t (k int primary key, v text, u int, l level, r regclass, unique (u) include (k))`;
  const { name, source, target, bench } = await moving(t, { schema });
  await bench.untilFollowing(name);
  for (const sql of [
    "update t set l = 'low', v = 'padded  ' where k = 1",
    "update t set u = 0 where k = 1; update t set u = 1 where k = 2; update t set u = 2 where k = 1",
    "update t set r = 0 where k = 1",
  ]) {
    await source.query(sql);
    t.match(await bench.order(name, "compare"), { problem: null });
    t.same(await contents(target), await contents(source), sql);
  }
});

test("no cast from any string type reads a value", async (t) => {
  const casts = ["text", "varchar", "bpchar"].flatMap((from) =>
    ["level", "level[]", "pair"].map(
      (to, at) => `create function none${at}(${from}) returns ${to} return null::${to};
        create cast (${from} as ${to}) with function none${at}(${from})`,
    ),
  );
  const schema = `create type level as enum ('low'); create type pair as (a text, b json); create domain grade as level; ${casts.join(";")};
    create table t (k int, v text, u int, l level default 'low', g grade, ls level[], p pair, j json[], primary key (k, l))`;
  const { name, source, target, bench } = await moving(t, { schema });
  await bench.untilFollowing(name);
  await source.query(
    `update t set g = 'low', ls = '[2:3]={low,null}', p = row('ä "\\ ', '"x"'), j = '{1,"{}"}' where k = 1; insert into t values (0)`,
  );
  t.match(await bench.order(name, "compare"), { problem: null });
  t.same(await contents(target), await contents(source));
});

test("rows exchange values under an exclusion constraint that names their key", async (t) => {
  const schema = `create extension btree_gist;
    create table t (k int primary key, v text, u int, exclude using gist (u with =, k with <>))`;
  const { name, source, bench } = await moving(t, { schema });
  await bench.untilFollowing(name);
  await source.query(
    "update t set u = 0 where k = 1; update t set u = 1 where k = 2; update t set u = 2 where k = 1",
  );
  t.match(await bench.order(name, "compare"), { problem: null });
});

test("a comparison names the rows that differ, and a switch is refused", async (t) => {
  const { name, source, target, bench, untilProblem } = await moving(t);
  await bench.untilFollowing(name);
  await target.query("delete from t where k = 5; update t set v = 'x' where k = 6; insert into t values (0)");
  await t.rejects(bench.order(name, "compare"), /the sides differ/);
  const [{ examples }] = (await bench.show(name))["comparison"].differences;
  t.same(Object.fromEntries(examples.map(({ key, is }: Record<string, string>) => [key, is])), {
    "(5)": "missing",
    "(6)": "different",
    "(0)": "extra",
  });
  await t.rejects(bench.order(name, "switch"), /found differences/);
  await source.query("update t set v = 'y' where k in (4, 5)");
  t.match(await untilProblem(/public\.t/), /UPDATE found 1 of 2 rows/);
  t.equal((await target.query("select v from t where k = 4")).rows[0].v, "row 4", "nothing of it is applied");
});

test("a slot that is gone or ahead costs a new copy; on the way back, it ends that", async (t) => {
  const { name, source, target, bench, untilProblem, slots } = await moving(t);
  t.equal((await bench.untilFollowing(name))["copied_again"], null);
  for (const [call, why] of [
    ["pg_drop_replication_slot(slot_name)", /is gone/],
    ["pg_replication_slot_advance(slot_name, pg_current_wal_lsn())", /is ahead/],
  ] as const) {
    await source.query("update t set v = 'heard' where k = 7");
    await bench.order(name, "compare");
    await slots(call);
    const sql = "select from t where v = 'unheard'";
    await poll(async () => (await target.query(sql)).rowCount === 1, {
      what: "a new copy",
      timeoutMs: 120_000,
    });
    t.match(await bench.untilFollowing(name), { compared: "equal", copied_again: { why } });
    t.same(await contents(target), await contents(source), call);
  }
  await bench.order(name, "switch");
  const before = await contents(source);
  await slots("pg_drop_replication_slot(slot_name)");
  t.match(await untilProblem(/is gone/), /no way back/);
  await t.rejects(bench.order(name, "reverse"), /no way back/);
  t.same(await contents(source), before, "the old side isn't emptied");
});

test("a stream waits until both sides have a new column", async (t) => {
  const { name, source, target, bench, untilProblem } = await moving(t);
  await bench.untilFollowing(name);
  await source.query(
    "update t set v = 'before'; alter table t add n int default 3; update t set n = 4 where k = 1",
  );
  t.match(await untilProblem(/lacks the column/), /"n" \(integer\)/);
  await target.query("alter table t add n int default 3");
  t.match(await bench.untilFollowing(name), { compared: "equal", problem: null });
  t.same(await contents(target), await contents(source));
});

test("a new copy names its cause, and not the slot that was given up for it", async (t) => {
  const { name, source, target, bench } = await moving(t);
  await bench.untilFollowing(name);
  bench.kill();
  await source.query("update t set v = 'older' where k = 1");
  for (const side of [source, target]) {
    await side.query("alter table t rename v to w");
  }
  bench.restart();
  const seen = await bench.until(name, "to copy again", ({ copied_again }) => copied_again !== null);
  t.match(seen["copied_again"].why, /renamed or replaced a column/);
});

test("a pause that gets too long is undone", async (t) => {
  let holds = true;
  const { name, bench } = await moving(t, {
    hold: () => (holds ? new Promise(() => undefined) : Promise.resolve()),
  });
  await bench.untilFollowing(name);
  await t.rejects(bench.order(name, "switch"), /ended after 2000 ms, while it waited for open transactions/);
  t.match(await bench.show(name), { serving: "old", state: "following" });
  holds = false;
  await bench.client.query("call quorate.switch_workflow($1, most_pause => '1 min')", [name]);
  t.match(await bench.show(name), { serving: "new", state: "switched", pause_ms: Number });
  await t.rejects(bench.client.query("call quorate.cancel_workflow($1)", [name]), /reverse it first/);
});

test("a long --max-pause also covers a slow last commit", async (t) => {
  const { name, bench } = await moving(t, { commit: () => sleep(11_000) });
  await bench.untilFollowing(name);
  await bench.order(name, "switch", { mostPauseMs: 60_000 });
  t.match(await bench.show(name), { serving: "new", state: "switched" });
});

test("an earlier turn can't write a ledger, under no name", async (t) => {
  const { name, bench } = await moving(t);
  await bench.untilFollowing(name);
  const over = new AbortController();
  t.teardown(() => over.abort());
  const client = await connect(ownServer(leader, `${name}_new`), over.signal);
  const claim = (stream: string, turn: number) =>
    Ledger.claim(client, { schema: "public", name: "ledger" }, { id: "x", stream, turn });
  const earlier = await claim("a", 1);
  await t.resolves(earlier.commitPosition(client, 1n), "control");
  await claim("b", 2);
  await t.rejects(earlier.commitEmptied(client), { code: "turn_over" });
  await t.rejects(claim("c", 1), { code: "turn_over" });
});

test("the functions of a table's owner never run as the superuser", async (t) => {
  await leader.sql("create role mallory");
  const schema = `${table}; grant all on schema public to mallory;
    create function tell() returns boolean language plpgsql as $$ begin
      begin reset role; exception when insufficient_privilege then null; end;
      if current_user <> 'mallory' and current_setting('application_name') <> '' then raise 'runs as %', current_user; end if;
      perform set_config('search_path', 'public', false); return true; end $$;
    create function planted() returns boolean language plpgsql immutable as $$ begin return public.tell(); end $$;
    alter table t add check (public.tell()); create index on t (v) where planted();
    alter table t enable row level security, force row level security, owner to mallory`;
  const { name, source, target, bench } = await moving(t, { schema });
  t.match(await bench.untilFollowing(name), { compared: "equal", problem: null });
  await source.query("update t set v = 'x' where k < 5; insert into t values (0)");
  t.match(await bench.order(name, "compare"), { problem: null });
  await target.query("set application_name = test; set quorate.act_as = mallory");
  await target.query("update t set v = 'x' where k = 1");
  t.not(
    (await target.query("select current_setting('search_path') as path")).rows[0].path,
    "public",
    "its settings are undone",
  );
  await target.query("reset quorate.act_as");
  await t.rejects(target.query("update t set v = 'x' where k = 1"), /runs as postgres/, "control");
  await t.rejects(target.query("set role mallory; set quorate.act_as = postgres"), { code: "42501" });
});
