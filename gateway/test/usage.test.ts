// needs: postgres
/** What a worker reports of its statements and tenants. The shards are fakes, so no server is needed. */
import { percentileMs, type Usage, type UsageReport, usageReportSchema } from "@quorate/proto/query-usage.ts";
import { keyReader } from "@quorate/sharding";
import { type Test, test } from "tap";
import { runCommand } from "../src/admin/commands.ts";
import { mergeTables } from "../src/admin/merge.ts";
import { Account } from "../src/backend/account.ts";
import { Queries } from "../src/backend/queries.ts";
import { Result } from "../src/backend/result.ts";
import { noSettings, settingsOf } from "../src/backend/settings.ts";
import { TenantKey } from "../src/backend/tenants.ts";
import { fingerprintOf } from "../src/facts/fingerprint.ts";
import { Histogram } from "../src/stats/histogram.ts";
import type { Table } from "../src/stats/table.ts";
import { startFakeShards } from "./lib/fake-shards.ts";
import { wire } from "./lib/raw-client.ts";

const account = new Account("db", "user", undefined, undefined);

function run(queries: Queries, sql: string, ms: number): void {
  const bytes = Buffer.from(sql);
  const fingerprint = queries.begins(account, fingerprintOf(bytes, 0, bytes.length), bytes, 0, bytes.length);
  queries.count(fingerprint, account, noSettings, ms, 1, 10, false);
}

const reportIn = ({ rows }: Table): UsageReport => usageReportSchema.parse(JSON.parse(String(rows[0]?.[0])));
const find = ({ statements }: Usage, text: RegExp) => statements.find((each) => text.test(each.text));
const keysOf = ({ tenants }: Usage): string[] =>
  tenants.flatMap(({ kind, key, shard, calls }) => (kind === "key" ? `${key} ${shard} ${calls}` : [])).sort();

async function start(t: Test) {
  const shards = await startFakeShards();
  t.teardown(() => shards.close());
  let number = 0;
  const table = (received = number): Table =>
    runCommand(shards.worker, ["TAKE", "USAGE", "asker", String(++number), String(received)]);
  return { shards, table, take: (received?: number) => reportIn(table(received)).usage };
}

test("among 100,000 statements, a frequent cheap one is found, also after earlier heavy ones", async (t) => {
  const queries = new Queries();
  for (let each = 0; each < 1_000; each++) {
    run(queries, `select old${each}`, 1e6);
  }
  queries.report();
  for (let each = 0; each < 100_000; each++) {
    run(queries, `select new${each}`, each % 2 === 0 ? 20 : 0.1);
    if (each % 10 === 0) {
      run(queries, "select frequent", 0.5);
    }
  }
  const usage = queries.report();
  t.ok(usage.statements.length <= 1_000);
  t.equal(usage.total.calls, 110_000, "the total includes what was forgotten");
  t.ok(
    Number(find(usage, /frequent/)?.calls) > 9_000,
    `${find(usage, /frequent/)?.calls} of its 10,000 calls`,
  );
});

test("a statement that is running keeps its text while many others come", async (t) => {
  const bytes = Buffer.from("select slow");
  const queries: Queries = new Queries(() => [slow]);
  const slow = queries.begins(account, fingerprintOf(bytes, 0, bytes.length), bytes, 0, bytes.length);
  for (let each = 0; each < 3_000; each++) {
    run(queries, `select other${each}`, 1);
  }
  t.equal(queries.get(slow)?.text, "select slow");
});

test("among a million tenants, one with a small share of long statements is found", async (t) => {
  const [queries, key] = [new Queries(), new TenantKey()];
  const read = keyReader("integer", "text");
  for (let each = 0; each < 1_000_000; each++) {
    const isHot = each % 1_000 === 999;
    const bytes = isHot ? Buffer.from("-7") : undefined;
    if (bytes === undefined) {
      key.set(each, "s1", null);
    } else {
      key.setBytes(-7, "s2", read, bytes, 0, 2);
    }
    queries.count(isHot ? 2 : 1, account, key, isHot ? 10 : 1, 0, 0, false);
  }
  const { tenants } = queries.report();
  t.equal(tenants.length, 50);
  t.match(tenants[0], { kind: "key", key: "-7", shard: "s2", calls: 1_000, query: 2 });
  t.same(queries.report().tenants, [], "the next report begins anew");
});

test("without a key, settings say who the tenant is", async (t) => {
  const queries = new Queries();
  const sessions = [
    { application_name: "web", search_path: '"$user", public', "request.jwt.claims": "secret" },
    { application_name: "web", "app.tenant_id": "42" },
    { application_name: "jobs", "app.tenant_id": "42" },
    { search_path: "acme, public" },
  ];
  for (const [at, values] of sessions.entries()) {
    queries.count(1, account, settingsOf(new Map(Object.entries(values))), 10 - at, 0, 0, false);
  }
  t.match(queries.report().tenants, [
    { kind: "setting", key: "app.tenant_id=42", calls: 2, user: null },
    { kind: "client", key: null, user: "user", application: "web", calls: 1 },
    { kind: "setting", key: "search_path=acme, public", calls: 1 },
  ]);
});

test("percentiles are within a tenth", async (t) => {
  const queries = new Queries();
  for (let each = 1; each <= 1_000; each++) {
    run(queries, "select spread", each);
  }
  run(queries, "select once", 3);
  const usage = queries.report();
  const off = (text: RegExp, share: number, ms: number): number => {
    const statement = find(usage, text);
    return Math.abs(Number(statement && percentileMs(statement, share)) / ms - 1);
  };
  t.ok(Math.max(off(/spread/, 0.5, 500), off(/spread/, 0.99, 990), off(/once/, 0.5, 3)) < 0.1);
});

test("keys in binary form are shown as PostgreSQL writes them", async (t) => {
  const read = (type: Parameters<typeof keyReader>[0], hex: string) =>
    keyReader(type, "binary")(Buffer.from(hex, "hex"));
  t.equal(read("integer", "fffffffe"), "-2");
  t.equal(read("uuid", "00112233445566778899aabbccddeeff"), "00112233-4455-6677-8899-aabbccddeeff");
  t.equal(read("date", "0000001f"), "2000-02-01");
  t.equal(read("timestamptz", "7fffffffffffffff"), "infinity");
  t.equal(keyReader("text", "quoted")(Buffer.from("'it''s'")), "it's");
});

const protocols: Readonly<Record<string, (sql: string, key?: number) => Buffer[]>> = {
  simple: (sql, key) => [wire.query(sql.replace("$1", String(key)))],
  extended: (sql, key) => [
    wire.parse("", sql),
    wire.bind("", "", key === undefined ? [] : [String(key)]),
    wire.execute(""),
    wire.sync(),
  ],
};

for (const [name, messagesOf] of Object.entries(protocols)) {
  test(`both paths count a statement once, with its shards and its key, in the ${name} protocol`, async (t) => {
    const { shards, take } = await start(t);
    const ask = await shards.login("sharded");
    const [get, add] = ["SELECT n FROM t WHERE id = $1", "UPDATE t SET n = n + 1 WHERE id = $1"];
    for (const key of [1, 2, 2, 2, 2, 1]) {
      await ask(...messagesOf(get, key));
    }
    const reads = take();
    t.match(find(reads, /^SELECT n FROM t/), { calls: 6, errors: 0, rows: 6 });
    t.same(Object.fromEntries(find(reads, /^SELECT n FROM t/)?.shards ?? []), { s1: 2, s2: 4 });
    t.same(keysOf(reads), ["1 s1 2", "2 s2 4"]);

    for (let round = 0; round < 5; round++) {
      await ask(...messagesOf("BEGIN"));
      await ask(...messagesOf(add, 1));
      await ask(...messagesOf(add, 2));
      await ask(...messagesOf("COMMIT"));
    }
    const transfers = take();
    t.equal(find(transfers, /^UPDATE/)?.calls, 10);
    t.equal(find(transfers, /^COMMIT$/)?.calls, 5);
    t.same(Object.fromEntries(find(transfers, /^COMMIT$/)?.shards ?? []), { s1: 5, s2: 5 });
    t.notOk(find(transfers, /PREPARE/), "the gateway's steps of a commit are no statements of their own");
    t.same(transfers.statements.map(({ text }) => text).sort(), [
      "BEGIN",
      "COMMIT",
      add.replace(/\$?1/g, "?"),
    ]);
  });
}

test("the commit of a pipeline counts as one COMMIT, without the gateway's steps", async (t) => {
  const { shards, take } = await start(t);
  const ask = await shards.login("sharded");
  const add = (key: number) => [
    wire.parse("", "UPDATE t SET n = n + 1 WHERE id = $1"),
    wire.bind("", "", [String(key)]),
    wire.execute(""),
  ];
  await ask(...add(1), ...add(2), wire.flush(), wire.sync());
  t.same(Object.fromEntries(take().statements.map(({ text, calls }) => [text, calls])), {
    "UPDATE t SET n = n + ? WHERE id = ?": 2,
    COMMIT: 1,
  });
});

test("a report that didn't arrive is repeated, and those of workers are added up", async (t) => {
  const { shards, table, take } = await start(t);
  const ask = await shards.login("plain");
  const callsIn = (usage: Usage) => find(usage, /^SELECT n FROM t/)?.calls;
  await ask(wire.query("SELECT n FROM t WHERE id = 1"));
  t.equal(callsIn(take()), 1);
  await ask(wire.query("SELECT n FROM t WHERE id = 2"));
  const repeated = table(0);
  t.equal(callsIn(reportIn(repeated).usage), 2);
  t.equal(callsIn(take()), undefined, "control: one that has arrived is not");
  const part = { table: repeated, latency: new Histogram() };
  t.equal(callsIn(reportIn(mergeTables(["TAKE", "USAGE"], [part, part])).usage), 4);
});

test("statements that wait in a batch are seen by every reader", async (t) => {
  const [batched, direct] = [new Queries(), new Queries()];
  const sessions = ["1", "2", "3"].map((id) => settingsOf(new Map([["app.tenant", id]])));
  const result = new Result();
  const count = (each: number): number => {
    const bytes = Buffer.from(`select c${each % 7 === 0 ? each : each % 5}`);
    const [fingerprint = 0] = [batched, direct].map((queries) =>
      queries.begins(account, fingerprintOf(bytes, 0, bytes.length), bytes, 0, bytes.length),
    );
    const [ms, failed, settings = noSettings] = [each % 13, each % 11 === 0, sessions[each % 3]];
    batched.ran(fingerprint, account, ms, result, failed, settings);
    direct.count(fingerprint, account, settings, ms, 0, 0, failed);
    return fingerprint;
  };
  const calls = (queries: Queries) => queries.hottest().map((query) => [query.text, query.calls]);
  t.equal(batched.get(count(1))?.calls, 1);
  count(2);
  t.same(calls(batched), calls(direct));
  for (let each = 3; each < 20_000; each++) {
    count(each);
  }
  t.equal(JSON.stringify(batched.report()), JSON.stringify(direct.report()), "also if queries are forgotten");
});

for (const [name, messagesOf] of Object.entries(protocols)) {
  for (const database of ["plain", "sharded"] as const) {
    test(`a client's errors are counted once, by their SQLSTATE: ${database}, ${name}`, async (t) => {
      const { shards, table } = await start(t);
      const ask = await shards.login(database);
      t.equal(reportIn(table()).outcomes?.succeeded["login"], 1);
      shards.interfere = (sql) => (sql.startsWith("UPDATE") ? "25006" : undefined);
      for (let round = 0; round < 4; round++) {
        await ask(...messagesOf("SELECT n FROM t WHERE id = $1", 1));
        await ask(...messagesOf("BEGIN"));
        await ask(...messagesOf("UPDATE t SET n = n + 1 WHERE id = $1", 2));
        await ask(...messagesOf("ROLLBACK"));
      }
      const outcomes = {
        succeeded: { other: 4, write: 0, commit: 0, login: 0 },
        failed: [{ kind: "write", code: "25006", count: 4 }],
      };
      t.same(reportIn(table()).outcomes, outcomes);
      t.same(reportIn(table(1)).outcomes, outcomes, "a report that was lost is repeated");
    });
  }
}
