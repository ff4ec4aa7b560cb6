// needs: postgres
/** The queries that cost most, and how an operator stops one: SHOW QUERIES, KILL, BAN and UNBAN QUERY. */

import type { Worker as Thread } from "node:worker_threads";
import { createLogger, poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import t, { type Test } from "tap";
import { metricsText } from "../src/admin/metrics.ts";
import { Account } from "../src/backend/account.ts";
import { completeBan } from "../src/backend/bans.ts";
import { Queries } from "../src/backend/queries.ts";
import { Result } from "../src/backend/result.ts";
import { parseConfig } from "../src/config/config.ts";
import { fingerprintOf } from "../src/facts/fingerprint.ts";
import { startGateway } from "../src/start.ts";
import { closeBarrier } from "./lib/barrier.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { callsBySetting, checkLocalTenants } from "./lib/local-tenants.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { told } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
const server = { host: "127.0.0.1", port: postgres.port };
const parameters = { user: "postgres", database: "postgres" };

type Row = Record<string, string>;

const errorOf = async (run: Promise<unknown>): Promise<Partial<pg.DatabaseError>> => {
  try {
    await run;
  } catch (error) {
    return error as pg.DatabaseError;
  }
  return { code: "none" };
};

async function start(test: Test) {
  const gateway = await startTestGateway(server, {
    pool: { size: 4 },
    admin: { viewers: ["viewer", "trusted"] },
  });
  test.teardown(() => gateway.close());
  const operator = await gateway.client({ database: "quorate" });
  test.teardown(() => operator.end());
  const queries = async (): Promise<Row[]> => (await operator.query("show queries")).rows;
  const find = async (text: string | RegExp): Promise<Row> =>
    (await queries()).find(({ query = "" }) =>
      typeof text === "string" ? query === text : text.test(query),
    ) ?? {};
  return { gateway, operator, queries, find };
}

t.test("what was executed is counted, in both protocols and in pipelines", async (t) => {
  const { gateway, find, queries } = await start(t);
  const client = await gateway.client();
  await client.query("select generate_series(1, 10) as counted");
  await client.query("SELECT generate_series($1::int, $2) AS counted", [1, 20]);
  await client.query({ name: "s", text: "select generate_series($1::int, 5) as counted", values: [1] });
  t.match(await find("select generate_series(?) as counted"), {
    calls: "1",
    rows: "10",
    errors: "0",
    database: "postgres",
  });
  t.match(await find(/::int, \?\) AS counted/i), { calls: "2", rows: "25", errors: "0" });
  await errorOf(client.query("select 1 / 0 as broken"));
  await errorOf(client.query("select 1 / $1::int as broken", [0]));
  t.match(await find("select ? / ? as broken"), { calls: "1", errors: "1", rows: "0" });
  t.match(await find("select ? / ?::int as broken"), { calls: "1", errors: "1", rows: "0" });
  await client.query("select pg_sleep(0.2)");
  const slow = await find("select pg_sleep(?)");
  t.ok(Number(slow["total_ms"]) >= 190 && Number(slow["longest_ms"]) >= 190, JSON.stringify(slow));
  t.equal((await queries())[0]?.["query"], "select pg_sleep(?)", "the one with the most time is first");
  await client.end();

  const raw = await RawClient.login(gateway.port, parameters);
  const both = ["select 'x' as piped", "select generate_series(1, 3) as piped"];
  for (let round = 0; round < 4; round++) {
    for (const sql of both) {
      raw.send(wire.parse("", sql), wire.bind("", ""), wire.execute(""));
    }
    raw.send(wire.sync());
  }
  await raw.until(4);
  t.match(await find("select ? as piped"), { calls: "4", rows: "4" });
  t.match(await find(/series.* as piped/), { calls: "4", rows: "12" });
  raw.send(wire.query("copy (select generate_series(1, 100)) to stdout"));
  await raw.until(1);
  t.match(await find(/^copy/), { calls: "1", rows: "100", bytes: "792" });
  raw.close();
  const metrics = metricsText(gateway.worker);
  t.match(
    metrics,
    new RegExp(`query_seconds_total\\{worker="0",query="${slow["fingerprint"]}",database="postgres"\\} 0\\.`),
  );
  t.notMatch(metrics, /pg_sleep/);
});

t.test("a tenant that is named for one transaction is counted, also in a pipeline", async (t) => {
  const { gateway } = await start(t);
  const client = await gateway.client();
  await checkLocalTenants(t, client, gateway.worker);
  await client.end();

  const raw = await RawClient.login(gateway.port, parameters);
  const run = (sql: string, ...values: string[]) => [
    wire.parse("", sql),
    wire.bind("", "", values),
    wire.execute(""),
  ];
  const name = (tenant: string) => run("select set_config('app.tenant', $1, true)", tenant);
  const work = run("select 1");
  raw.send(
    ...[...name("implicit"), ...work, wire.sync(), ...work, wire.sync()],
    ...[...run("begin"), ...name("first"), ...work, ...work, ...run("commit"), ...work],
    ...[
      ...run("begin"),
      ...name("second"),
      ...run("commit and chain"),
      ...work,
      ...run("commit"),
      wire.sync(),
    ],
    wire.query("begin; set local app.tenant = 'whole'; select 1; commit"),
    wire.query("select 1"),
  );
  await raw.until(5);
  raw.close();
  t.same(callsBySetting(gateway.worker), {
    "app.tenant=implicit": 2,
    "app.tenant=first": 4,
    "app.tenant=second": 2,
    "app.tenant=whole": 1,
  });
});

t.test("however many different queries come, few are remembered, and those are the slow ones", async (t) => {
  const queries = new Queries();
  const account = new Account("db", "user", undefined, undefined);
  const run = (sql: string, ms: number) => {
    const bytes = Buffer.from(sql);
    queries.ran(
      queries.begins(account, fingerprintOf(bytes, 0, bytes.length), bytes, 0, bytes.length),
      account,
      ms,
      new Result(),
      false,
    );
  };
  for (let each = 0; each < 20_000; each++) {
    run(`select column${each} from t`, 1);
    if (each % 100 === 0) {
      run("select slow from t", 50);
    }
  }
  t.ok(queries.hottest().length <= 1_000, `${queries.hottest().length}`);
  t.match(queries.hottest()[0], { text: "select slow from t", calls: 200, totalMs: 10_000 });
});

t.test("KILL QUERY ends it wherever it runs, and nothing else", async (t) => {
  const { gateway, operator, find } = await start(t);
  const [simple, extended, other] = await Promise.all([gateway.client(), gateway.client(), gateway.client()]);
  await simple.query("begin");
  const barrier = await closeBarrier(postgres);
  const running = [
    errorOf(simple.query("select pg_sleep(20) as victim")),
    errorOf(extended.query({ name: "victim", text: "select pg_sleep($1) as victim", values: [20] })),
  ];
  const spared = other.query("select 1 from barrier as spared");
  const active = async () =>
    postgres.sql(
      "select count(*) from pg_stat_activity where query ~ 'as (victim|spared)$' and state = 'active'",
    );
  await poll(async () => (await active()) === "3", { what: "all three run", timeoutMs: 30_000 });
  const { fingerprint } = await find("select pg_sleep(?) as victim");
  t.same((await operator.query(`kill query ${fingerprint}`)).rows, [{ cancelled: "2" }]);
  for (const each of running) {
    t.match(await each, { code: "57014", message: new RegExp(`an operator has ended.*${fingerprint}`) });
  }
  await barrier.open();
  t.equal((await spared).rows.length, 1, "control: another query goes on");
  t.match(
    await errorOf(simple.query("select 1")),
    { code: "25P02" },
    "its transaction has failed, as after any error",
  );
  await simple.query("rollback");
  t.equal((await extended.query("select 1")).rows.length, 1);
  t.same((await operator.query(`kill query ${fingerprint}`)).rows, [{ cancelled: "0" }]);
  t.match(await errorOf(operator.query("kill query nonsense")), { message: /no fingerprint/ });
  await Promise.all([simple, extended, other].map((each) => each.end()));
});

t.test("what runs now is shown, with the time since it began", async (t) => {
  const { gateway, operator, queries, find } = await start(t);
  const clients = await Promise.all([gateway.client(), gateway.client(), gateway.client()]);
  const [simple, extended, idle] = clients as [pg.Client, pg.Client, pg.Client];
  await idle.query("select 1");
  const text = "select pg_sleep(600)";
  const runs = [errorOf(simple.query(text)), errorOf(extended.query({ name: "s", text }))];
  await poll(async () => Number((await find(/pg_sleep/)).running_ms) > 100, {
    what: "it to have run for a while",
    timeoutMs: 20_000,
  });
  await poll(async () => (await find(/pg_sleep/)).running === "2", {
    what: "both to run",
    timeoutMs: 20_000,
  });
  const [first] = await queries();
  t.match(first, { query: /pg_sleep/, calls: "0" }, "it comes first, before it has ended");
  t.match(await find(/^select \?$/), { running: "0", running_ms: "0" }, "control");
  const shown = (await operator.query("show clients")).rows;
  t.equal(shown.filter(({ query }) => query === first?.["fingerprint"]).length, 2);
  t.ok(shown.some(({ query, query_ms }) => query === first?.["fingerprint"] && Number(query_ms) > 100));
  t.ok(
    shown.some(({ query, query_ms }) => query === null && query_ms === null),
    "one does nothing",
  );
  await operator.query(`kill query ${first?.["fingerprint"]}`);
  t.match(await Promise.all(runs), [{ code: "57014" }, { code: "57014" }]);
  t.equal((await find(/pg_sleep/)).running, "0");
  await Promise.all(clients.map((each) => each.end()));
});

t.test("BAN QUERY refuses it, with or without a transaction, until it is lifted", async (t) => {
  const { gateway, operator, find } = await start(t);
  const client = await gateway.client();
  const prepared = { name: "banned", text: "select 'x' || $1 as banned" };
  await client.query({ ...prepared, values: ["a"] });
  await client.query("select 'x' || 'y' as banned");
  const { fingerprint } = await find("select ? || ? as banned");
  await operator.query(`ban query ${fingerprint}`);
  const banned = { code: "57000", message: /banned/, hint: /"postgres".*UNBAN QUERY/ };
  const refused = async (test: Test) => {
    test.match(await errorOf(client.query("SELECT 'other' || 'constants' AS banned")), banned);
    test.match(await errorOf(client.query({ ...prepared, values: ["b"] })), banned, "prepared before");
    test.match(await errorOf(client.query("select $1 || $2 as banned", ["a", "b"])), banned, "parsed now");
  };
  await refused(t);
  t.equal(
    (await client.query("select 'x' || 'y' as allowed")).rows.length,
    1,
    "control: others are executed",
  );
  await client.query("begin");
  for (const run of [
    () => client.query("select 'a' || 'b' as banned"),
    () => client.query({ ...prepared, values: ["b"] }),
  ]) {
    await client.query("savepoint s");
    t.match(await errorOf(run()), banned);
    t.match(await errorOf(client.query("select 1")), { code: "25P02" }, "the transaction has failed");
    await client.query("rollback to s");
    t.equal((await client.query("select 1")).rows.length, 1);
  }
  await client.query("commit");
  const [shown] = (await operator.query("show bans")).rows;
  t.match(shown, { fingerprint, banned_by: "postgres", until: null, refused: "5", query: /as banned/ });

  await operator.query(`unban query ${fingerprint}`);
  t.equal((await client.query({ ...prepared, values: ["b"] })).rows.length, 1);
  t.match(await errorOf(operator.query(`unban query ${fingerprint}`)), { message: /is not banned/ });
  await operator.query(`ban query ${fingerprint} for 1 s`);
  await refused(t);
  await poll(async () => (await errorOf(client.query("select 'x' || 'y' as banned"))).code === "none", {
    what: "the ban to end by itself",
    timeoutMs: 30_000,
  });
  t.same((await operator.query("show bans")).rows, []);

  const begin = await find("begin");
  await operator.query(`ban query ${begin["fingerprint"]}`);
  await client.query("begin");
  await client.query("rollback");
  await client.end();
});

t.test("pipelined requests behind a banned one get their own answers", async (t) => {
  const { gateway, operator, find } = await start(t);
  const raw = await RawClient.login(gateway.port, parameters);
  await raw.query("select 'x' as banned");
  await operator.query(`ban query ${(await find("select ? as banned"))["fingerprint"]}`);
  const bad = [wire.parse("", "select 'y' as banned"), wire.bind("", ""), wire.execute("")];
  const good = [wire.parse("", "select 'good'"), wire.bind("", ""), wire.execute("")];
  for (const first of [[], good]) {
    raw.send(...first, ...bad, ...good, wire.sync(), ...good, wire.sync());
    raw.send(wire.query("select 'z' as banned"), wire.query("select 'last'"));
    const types = readable(await raw.until(4)).map((line) =>
      line.startsWith("E ") ? /C(\w{5})/.exec(line)?.[1] : line[0],
    );
    const answered = ["1", "2", "D", "C"];
    const rest = ["57000", "Z", ...answered, "Z", "57000", "Z", "T", "D", "C", "Z"];
    t.same(types, first.length === 0 ? rest : [...answered, ...rest]);
  }
  raw.send(wire.query("discard all"), wire.query("select 'z' as banned"), wire.query("select 'last'"));
  t.equal(told(await raw.until(3)), "C Z E57000 Z T D C Z", "behind a reset");
  raw.close();
});

t.test("only operators may stop queries", async (t) => {
  const { gateway } = await start(t);
  const viewer = await gateway.client({ user: "viewer", database: "quorate" });
  t.ok(Array.isArray((await viewer.query("show queries")).rows));
  for (const command of ["kill query 00000000", "ban query 00000000", "unban query 00000000"]) {
    t.match(await errorOf(viewer.query(command)), { code: "42501" });
  }
  await viewer.end();
});

t.test("a viewer sees only its own sessions and queries", async (t) => {
  const { gateway, operator } = await start(t);
  await postgres.sql("create role trusted login");
  const [own, other] = [await gateway.client({ user: "trusted" }), await gateway.client()];
  const viewer = await gateway.client({ user: "trusted", database: "quorate" });
  t.teardown(() => Promise.all([own, other, viewer].map((each) => each.end())));
  await own.query("select 1 as own_name");
  await other.query("select 1 as secret_name");
  for (const { fingerprint, query } of (await operator.query("show queries")).rows) {
    await (/_name/.test(query) && operator.query(`ban query ${fingerprint}`));
  }
  for (const what of ["sessions", "clients", "servers", "pools", "queries", "bans", "clients for postgres"]) {
    const shownTo = async (client: typeof viewer) =>
      JSON.stringify((await client.query(`show ${what}`)).rows);
    const ofOthers = /secret_name|"(user|banned_by)":"postgres"/;
    t.match(await shownTo(operator), ofOthers, `an administrator's ${what}`);
    t.notMatch(await shownTo(viewer), ofOthers, what);
    t.match(await shownTo(viewer), /own_name|"user":"trusted"/, what);
  }
  t.match(await errorOf(viewer.query("show config")), { code: "42501" });
});

t.test("what BAN understands", (t) => {
  const until = (text: string) => {
    const [, , , by, since, end] = completeBan(text.split(" "), "me");
    t.equal(by, "me");
    return Number(end) - Number(since);
  };
  t.equal(until("ban query 0000abcd"), Number.POSITIVE_INFINITY);
  t.equal(until("BAN QUERY 0000abcd FOR 10min"), 600_000);
  t.equal(until("BAN QUERY 0000abcd FOR '2 h'"), 7_200_000);
  t.equal(until("BAN QUERY 0000abcd FOR 5m"), 300_000);
  t.equal(until("BAN QUERY 0000abcd FOR '1 hour 30 minutes'"), 5_400_000);
  for (const bad of [
    "ban 0000abcd",
    "ban query x",
    "ban query 0000abcd 10min",
    "ban query 0000abcd for 5",
    "ban query 0000abcd for ever",
  ]) {
    t.throws(() => completeBan(bad.split(" "), "me"), /BAN QUERY|fingerprint/, bad);
  }
  t.end();
});

t.test("several workers: commands reach all, also those that are started later", async (t) => {
  const threads: Thread[] = [];
  const note = (thread: Thread) => void threads.push(thread);
  process.on("worker", note);
  const config = parseConfig({
    listen: { port: 0 },
    server,
    authentication: { method: "trust" },
    workers: 2,
    transport: process.env["GATEWAY_TRANSPORT"] ?? "net",
  });
  const gateway = await startGateway({ config, log: createLogger({ name: "gateway", level: "silent" }) });
  t.teardown(() => gateway.close());
  process.off("worker", note);
  const ask = async (database: string, sql: string): Promise<string> => {
    const client = await RawClient.login(gateway.port, { ...parameters, database });
    const answer = readable(await client.query(sql)).join("\n");
    client.close();
    return answer;
  };
  const rounds = 30; // the kernel chooses the worker
  for (let round = 0; round < rounds; round++) {
    t.match(await ask("postgres", "select 'a' as banned"), /^D/m);
  }
  const row =
    (await ask("quorate", "show queries")).split("\n").find((line) => line.endsWith("as banned")) ?? "";
  t.match(row, new RegExp(`${rounds}\0`), "their counts are added up");
  const fingerprint = /[0-9a-f]{8}/.exec(row)?.[0] ?? "";
  t.match(await ask("quorate", `ban query ${fingerprint} for 1h`), /BAN/);
  const refusedByAll = async () => {
    for (let round = 0; round < rounds; round++) {
      t.match(await ask("postgres", "select 'b' as banned"), /57000/);
    }
  };
  await refusedByAll();
  t.equal(threads.length, 2);
  const made = new Promise<Thread>((resolve) => process.once("worker", resolve));
  await threads[0]?.terminate();
  const thread = await made;
  await new Promise<void>((resolve) => {
    thread.on("message", ({ kind }) => kind === "listening" && resolve());
  });
  await refusedByAll();
  t.match(await ask("quorate", `unban query ${fingerprint}`), /UNBAN/);
  for (let round = 0; round < rounds; round++) {
    t.match(await ask("postgres", "select 'c' as banned"), /^D/m);
  }
  t.match(await ask("quorate", `unban query ${fingerprint}`), /is not banned/);
});
