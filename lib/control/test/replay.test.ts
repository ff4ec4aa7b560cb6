/** The files that `shard replay` reads, when a replay without differences doesn't pass, and which processes it ends. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { isAlive, parseMoment } from "@quorate/common";
import { Coverage, newAnswer, Tally, uncomparedReason } from "@quorate/sharding/replay/index.ts";
import t, { type Test } from "tap";
import { cliErrors } from "../src/error-codes.ts";
import { TemporaryClusters } from "../src/providers/local/temporary.ts";
import { shardCopy } from "../src/replay/copies.ts";
import { describeResult, resultOf } from "../src/replay/result.ts";
import { entriesOf, openWorkload, survey } from "../src/replay/workload.ts";

const choice = { database: "shop", role: undefined, usualRole: "app", roles: new Set(["app", "postgres"]) };

const fileWith = (t: Test, content: string | Buffer): string =>
  path.join(t.testdir({ file: content }), "file");

const surveyOf = async (t: Test, content: string | Buffer, role?: string) =>
  survey(await openWorkload(fileWith(t, content)), { ...choice, role }, new AbortController().signal);

t.test("an obstacle of the move says how the plan's file gives the options that it names", async (t) => {
  const refusal = cliErrors.error("refused", "If it does no harm, add --skip-check 'public.audit()'.");
  const workshop = {
    placeOf: () => ({ url: undefined, shards: [] }),
    perform: (_: string, { name }: { name: string }) =>
      name === "move" ? Promise.reject(refusal) : Promise.resolve(),
  };
  await t.rejects(shardCopy(workshop, { database: "shop", plan: { tables: {} } }), {
    code: refusal.code,
    message: /public\.audit\(\)'\.\n.*write "despite": \["f\(\)"\]/,
  });
});

t.test("SQL with a byte order mark and CRLF", async (t) => {
  // It is longer than one chunk, so some chunk ends inside a character.
  const long = `select '${"€".repeat(100_000)}'`;
  const text = `\ufeffselect 'ä';\r\n\r\n${long};\r\nselect 2`;
  const found: unknown[] = [];
  for await (const entry of entriesOf(await openWorkload(fileWith(t, text)))) {
    found.push(entry.kind === "statement" && [entry.line, entry.sql === long || entry.sql]);
  }
  t.same(found, [
    [1, "select 'ä'"],
    [3, true],
    [4, "select 2"],
  ]);
});

t.test("a file that can't be replayed is refused with the reason", async (t) => {
  await t.rejects(openWorkload("/nonexistent"), /can't read the workload \/nonexistent: ENOENT/);
  await t.rejects(openWorkload(t.testdir()), /must be a regular file/);
  await t.rejects(surveyOf(t, ""), /has no statement to replay in shop/);
  await t.rejects(surveyOf(t, Buffer.from("select 'ä';", "latin1")), /is not UTF-8/);
  for (const mark of ["", "\ufeff"]) {
    await t.rejects(surveyOf(t, Buffer.from(`${mark}select 1;`, "utf16le")), /as UTF-8/);
  }
  await t.rejects(surveyOf(t, Buffer.from([0x1f, 0x8b, 8, 0])), /compressed/);
  await t.rejects(surveyOf(t, "PGDMP\x01\x10\0\x04"), /neither SQL nor a log/);
  await t.rejects(surveyOf(t, "[7] LOG:  checkpoint starting\n"), /log_statement = all/);
  await t.rejects(surveyOf(t, "[7] app@old LOG:  statement: select 1\n"), /left out: .* database old \(1\)/);
});

t.test("only the application's statements in this database are replayed", async (t) => {
  const logins = ["app@shop ", "", "app@other ", "postgres@shop ", "gone@shop ", "quorate_monitor@shop "];
  const log = logins.map((login) => `[7] ${login}LOG:  statement: select 1\n`).join("");
  const found = await surveyOf(t, log);
  t.match(found, { statements: 2, roles: ["app"] });
  t.same(Object.values(found.leftOut), [1, 1, 1, 1]);
  t.match(await surveyOf(t, log, "app"), { statements: 4, roles: ["app"] });
});

t.test(
  "the copies already have the effects of statements before --to-time, except for settings",
  async (t) => {
    const log = [
      "09.1 UTC [7] LOG:  statement: insert into t values (1)",
      "09.2 UTC [7] LOG:  statement: RESET a; SELECT pg_catalog.set_config('app.tenant', '7', false)",
      "10.0 UTC [7] LOG:  statement: insert into t values (2)",
    ].map((line) => `2027-01-04 13:17:${line}\n`);
    const found = await survey(
      await openWorkload(fileWith(t, log.join(""))),
      { ...choice, fromMicros: parseMoment("2027-01-04 13:17:10") },
      new AbortController().signal,
    );
    t.match(found, { statements: 2, leftOut: { "statements before --to-time": 1 }, missing: 0 });
  },
);

t.test("a replay that has compared little doesn't pass", async (t) => {
  const shards = ["home", "s2"].map((shard) => ({ shard, rowsRead: 1, rowsWritten: 1 }));
  /** Each statement has its command tag, or else has failed. */
  const resultAfter = (statements: string[][], missing = 0, tables: Parameters<typeof resultOf>[2] = []) => {
    const [tally, coverage] = [new Tally(), new Coverage()];
    for (const [at, [sql = "", tag]] of statements.entries()) {
      const outcome =
        tag === undefined ? { error: { code: "23505", message: "" } } : { results: [[`C ${tag}\0`]] };
      coverage.add({ kind: "statement", line: at + 1, session: "1", sql }, sql, {
        ...newAnswer(),
        ...outcome,
      });
      tally.counts[tag === undefined ? "failed" : "same"]++;
    }
    return resultOf({ database: "shop", leftOut: {}, missing, shards }, { tally, coverage }, tables);
  };
  const [insert, read] = [
    ["insert into t values (1)", "INSERT 0 1"],
    ["select a from t for update", "SELECT 10"],
  ];
  const poor = { passed: false, doubts: [/always failed or found no row/] };
  t.match(
    resultAfter([["begin", "BEGIN"], read, ["insert into t values (1)"], ["commit", "ROLLBACK"]]),
    poor,
  );
  t.match(resultAfter([read, ["with a as (delete from t returning 1) table a", "SELECT 0"]]), poor);
  t.match(
    resultAfter([
      ["select a from t", "SELECT 0"],
      ["select set_config('a.b', '', true)", "SELECT 1"],
    ]),
    poor,
  );
  const polled = resultAfter([
    insert,
    read,
    ...Array.from({ length: 9 }, () => ["update jobs set a = 1", "UPDATE 0"]),
  ]);
  t.match(polled, { passed: true, empty: { length: 1, 0: { line: 3, count: 9 } } });
  t.match(describeResult(polled), /never found a row\n {2}line 3, 9 times: update jobs/);

  const log = ["app", "gone", "gone", "postgres"].map(
    (role) => `[7] ${role}@shop LOG:  statement: select 1\n`,
  );
  const { missing } = await surveyOf(t, `${log.join("")}[7] LOG:  statement: copy t from stdin\n`);
  t.equal(missing, 3);
  t.match(resultAfter([insert, read], missing), { passed: false, doubts: [/weren't replayed/] });

  const verdict = { kind: "expected", reason: uncomparedReason, plain: [], sharded: [] } as const;
  t.match(resultAfter([insert], 0, [{ table: "t", verdict }]), {
    passed: false,
    doubts: [/t couldn't be compared/],
  });
});

t.test("removing the copies ends their own processes, but not one that only names them", async (t) => {
  const clusters = new TemporaryClusters({}, new AbortController().signal);
  const start = async (env: NodeJS.ProcessEnv) => {
    const child = spawn("sh", ["-c", "echo; read line", `${clusters.dir}/plain/postgres.log`], { env });
    t.teardown(() => void child.kill());
    await once(child.stdout, "data");
    return child;
  };
  const [reader, own] = [await start({}), await start({ QUORATE_TEMPORARY_DIR: clusters.dir })];
  const ended = once(own, "exit");
  await clusters[Symbol.asyncDispose]();
  t.same(await ended, [null, "SIGKILL"]);
  t.ok(isAlive(reader.pid ?? 0));
});

t.test("a replay that has stayed on one shard, or has mostly failed, doesn't pass", async (t) => {
  const resultWith = (read: number[], written: number[], tally = new Tally()) => {
    const shards = read.map((rowsRead, at) => ({
      shard: `s${at + 1}`,
      rowsRead,
      rowsWritten: written[at] ?? 0,
    }));
    return resultOf(
      { database: "shop", leftOut: {}, missing: 0, shards },
      { tally, coverage: new Coverage() },
      [],
    );
  };
  t.match(resultWith([1, 1], [1, 1]), { passed: true, doubts: { length: 0 } });
  t.match(resultWith([1, 1], [0, 0]), { passed: true });
  t.match(resultWith([1, 1], [0, 5]), { passed: false, doubts: [/written sharded tables only on s2/] });
  t.match(resultWith([1, 0], [0, 0]), { passed: false, doubts: [/read sharded tables only on s1/] });
  t.match(resultWith([0, 0], [0, 0]), { passed: false, doubts: [/no row of a sharded table/] });
  const failing = new Tally();
  failing.counts.failed = 1;
  t.match(resultWith([1, 1], [1, 1], failing), { passed: false, doubts: [/Most statements have failed/] });
});
