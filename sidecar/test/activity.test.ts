// needs: postgres
/** What the sampler reads from a real PostgreSQL. */
import { readFile, stat, utimes, writeFile } from "node:fs/promises";
import { isAlive, poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import { Registry } from "prom-client";
import t from "tap";
import type { Sql } from "../src/checks/probe.ts";
import { openSession } from "../src/checks/sessions.ts";
import { ActivityReader } from "../src/history/activity.ts";
import { growthOf } from "../src/history/interval.ts";
import { pileUpsOf } from "../src/history/pile-ups.ts";
import { Sampler, type SamplerOptions } from "../src/history/sampler.ts";
import { readActivity } from "../src/inspection/activity.ts";
import { readRelations } from "../src/inspection/relations.ts";

const postgres = await startPostgres({ autovacuum: "off", allow_in_place_tablespaces: "on" });
const config = { host: postgres.socket, port: postgres.port, user: "postgres", database: "postgres" };
const reader = new ActivityReader(() => config, "postgres");
const client = new pg.Client(config);
client.on("error", () => undefined);
await client.connect();
t.teardown(async () => {
  reader.close();
  await client.end();
  await postgres.stop();
});

t.test("the reset of one table's counters is no burst of activity", async (t) => {
  await client.query("create table a as select generate_series(1, 50000) as id");
  await client.query("select pg_stat_force_next_flush()");
  const before = await poll(
    async () => {
      const { databases } = await reader.read();
      return growthOf({}, databases).rowsWritten >= 50_000 && databases;
    },
    { what: "the counters", timeoutMs: 60_000 },
  );
  await client.query("select pg_stat_reset_single_table_counters('a'::regclass)");
  t.equal(growthOf(before, (await reader.read()).databases).rowsWritten, 0);
});

t.test("two prepared transactions that block in turn are told apart", async (t) => {
  await client.query("create table b ()");
  const headWhilePrepared = async () => {
    await client.query("begin; lock b; prepare transaction 'x'");
    const read = client.query("select from b");
    const head = await poll(async () => pileUpsOf((await reader.read()).locks)[0]?.head, {
      what: "the wait",
      timeoutMs: 60_000,
      intervalMs: 200,
    });
    await postgres.sql("commit prepared 'x'");
    await read;
    return head;
  };
  const [first, second] = [await headWhilePrepared(), await headWhilePrepared()];
  t.has(first, { pid: 0, state: "prepared" });
  t.not(first.beganMs, second.beganMs);
});

const patiently = (what: string) => ({ what, timeoutMs: 120_000, intervalMs: 200 });

async function inDatabase<T>(database: string, work: (sql: Sql) => Promise<T>): Promise<T> {
  const session = openSession({ ...config, database, connectionTimeoutMillis: 0, query_timeout: 0 });
  return await work(session.sql).finally(session.end);
}

/** Runs `work` while a writer waits behind an open transaction that has run `statement`. */
function whileBlocked(database: string, statement: string, work: () => Promise<void>): Promise<void> {
  return inDatabase(database, async (sql) => {
    await sql("begin; lock people");
    await sql(statement);
    const waiting = inDatabase(database, (other) => other("delete from people"));
    const waits = "select from pg_locks where not granted and waitstart < now() - interval '1 s'";
    await poll(async () => (await client.query(waits)).rowCount === 1, patiently("the wait"));
    await work().finally(() => sql("rollback").then(() => waiting));
  });
}

t.test("texts of a database with another encoding hide nothing", async (t) => {
  await client.query(
    "create database legacy encoding 'LATIN1' locale 'C' locale_provider libc template template0",
  );
  await inDatabase("legacy", (sql) => sql("create table people (name text)"));
  await whileBlocked("legacy", "update people set name = 'José'", async () => {
    const { backends } = await readActivity(inDatabase, []);
    t.ok(backends.some(({ query }) => query === "update people set name = ?"));
    t.match(pileUpsOf((await reader.read()).locks)[0]?.head, { database: "legacy", query: /^update people/ });
  });
});

t.test("a name that is valid in no encoding hides no table", async (t) => {
  await client.query(
    "create database raw encoding 'SQL_ASCII' locale 'C' locale_provider libc template template0",
  );
  const { relations } = await inDatabase("raw", async (sql) => {
    await sql("create table plain (); do $$ begin execute format('create table %I ()', E'caf\\xe9'); end $$");
    return readRelations(sql, 10);
  });
  t.same(relations.map(({ name }) => name).sort(), ['public."caf\ufffd"', "public.plain"]);
});

t.test("temporary files count in every tablespace, and those of parallel workers too", async (t) => {
  await client.query("create tablespace other location ''");
  await inDatabase("postgres", async (sql) => {
    await sql("set temp_tablespaces = other; set work_mem = 64; begin");
    await sql("declare c cursor for select * from generate_series(1, 50000); fetch c");
    const [own] = await sql<{ bytes: number }>(
      "select sum(size)::float8 as bytes from pg_tablespace t, pg_ls_tmpdir(t.oid) where spcname = 'other'",
    );
    t.ok(Number(own?.bytes) > 0);
    t.equal((await reader.read()).tempFileBytes, own?.bytes);
    // Parallel workers keep their files in a directory like this one.
    const shared = "base/pgsql_tmp/pgsql_tmp1.0.fileset";
    await sql(`copy (select repeat('x', 999)) to program 'mkdir -p ${shared} && cat > ${shared}/i1of8.p0.0'`);
    t.equal((await reader.read()).tempFileBytes, Number(own?.bytes) + 1_000);
  });
});

t.test("a part that can't be read is warned of, and the rest of the sample is kept", async (t) => {
  const status = { node: "n1", pid: 1, state: "leader", postgres: "running", consistent: true };
  const ignore = (): undefined => undefined;
  const registry = new Registry();
  const sampler = new Sampler({
    config: { app: { database: "postgres" }, ports: { postgres: postgres.port } },
    paths: { run: postgres.socket },
    node: {
      control: status,
      status: () => ({ ...status, followers: [], flushedLsn: null }),
      logger: { debug: ignore, info: ignore, warn: ignore },
      watchers: { gateways: [], publish: ignore },
    },
    history: { sample: ignore, flush: ignore, mark: ignore, started: ignore },
    registry,
    offsetMs: 0,
    xidAge: () => 0,
    connections: () => ({ pooled: 0, reserved: 0 }),
    usage: () => ({ total: { calls: 0 } }),
    fullPools: () => [],
    clientWarnings: () => [],
    gatewayMetrics: async () => "",
  } as unknown as SamplerOptions);
  t.teardown(() => sampler.end());
  const warning = () => sampler.statusWarnings.find(({ kind }) => kind === "figures_missing");
  await client.query("alter function pg_blocking_pids rename to hidden");
  await whileBlocked("legacy", "select", async () => {
    sampler.suspend(false);
    const { reason } = await poll(async () => warning(), { ...patiently("the warning"), timeoutMs: 60_000 });
    t.match(reason, /who waits for locks: function pg_blocking_pids/);
    const metrics = await registry.metrics();
    t.match(metrics, /^quorate_lock_waits 1$/m);
    t.match(metrics, /^quorate_temp_file_bytes \d/m);
    t.notMatch(metrics, /^quorate_lock_wait_seconds /m, "what is unknown isn't given as 0");
    await client.query("alter function hidden rename to pg_blocking_pids");
    await poll(async () => warning() === undefined, patiently("the end of the warning"));
  });
});

t.test("a node that leads again doesn't trust the rows that it counted earlier", async (t) => {
  const insert = (rows: number) =>
    `insert into events select repeat('x', 200) from generate_series(1, ${rows});`;
  const flush = "select pg_stat_force_next_flush();";
  await postgres.sql(`create table events (body text); ${insert(100)} ${flush} analyze events`);
  await postgres.sql(
    `alter table events set (autovacuum_enabled = off); update events set body = body; ${flush}`,
  );
  // A follower replays such changes without counting them.
  await postgres.sql(`set track_counts = off; truncate events; ${insert(10_000)} analyze events`);
  const data = await postgres.sql("show data_directory");
  const pid = Number.parseInt(await readFile(`${data}/postmaster.pid`, "utf8"), 10);
  process.kill(pid, "SIGINT");
  await poll(async () => !isAlive(pid), patiently("a shutdown that keeps the counters"));
  await writeFile(`${data}/standby.signal`, "");
  await postgres.start();
  const events = async () =>
    (await inDatabase("postgres", (sql) => readRelations(sql, 100))).relations.find(
      ({ name }) => name === "public.events",
    );
  t.has(await events(), { liveRows: 10_000, deadRows: 0 }, "as a follower");
  await postgres.sql("select pg_promote()");
  t.has(await events(), { liveRows: 10_000, deadRows: 0, bloatBytes: 0 }, "as the leader");
  const history = `${data}/pg_wal/00000002.history`;
  const [promoted, analyzed] = [
    (await stat(history)).mtime,
    Number(
      await postgres.sql("select extract(epoch from pg_stat_get_last_analyze_time('events'::regclass))"),
    ),
  ];
  await utimes(history, promoted, analyzed);
  t.has(await events(), { liveRows: 10_000 }, "also if it began to lead in the second of the analysis");
  await utimes(history, promoted, promoted);
  await postgres.sql(`select pg_sleep(1); analyze events; ${insert(5)} ${flush}`);
  t.has(await events(), { liveRows: 10_005 }, "its counters are right again after an analysis");
  await postgres.sql(`delete from events; ${flush}`);
  t.equal((await events())?.deadRows, 10_005, "and so are the dead rows");
});
