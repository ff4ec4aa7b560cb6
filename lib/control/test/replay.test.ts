/** The files that `shard replay` reads, and when a replay without differences doesn't pass. */
import path from "node:path";
import { Tally } from "@quorate/sharding/internal/replay.ts";
import t, { type Test } from "tap";
import { resultOf } from "../src/replay/result.ts";
import { entriesOf, openWorkload, survey } from "../src/replay/workload.ts";

const choice = { database: "shop", role: undefined, usualRole: "app", roles: new Set(["app", "postgres"]) };

const fileWith = (t: Test, content: string | Buffer): string =>
  path.join(t.testdir({ file: content }), "file");

const surveyOf = async (t: Test, content: string | Buffer, role?: string) =>
  survey(await openWorkload(fileWith(t, content)), { ...choice, role }, new AbortController().signal);

t.test("SQL as editors and PowerShell save it", async (t) => {
  // It is longer than one chunk, so some chunk ends inside a character.
  const long = `select '${"€".repeat(100_000)}'`;
  const text = `\ufeffselect 'ä';\r\n\r\n${long};\r\nselect 2`;
  for (const bytes of [
    Buffer.from(text),
    Buffer.from(text, "utf16le"),
    Buffer.from(text, "utf16le").swap16(),
  ]) {
    const found: unknown[] = [];
    for await (const entry of entriesOf(await openWorkload(fileWith(t, bytes)))) {
      found.push(entry.kind === "statement" && [entry.line, entry.sql === long || entry.sql]);
    }
    t.same(found, [
      [1, "select 'ä'"],
      [3, true],
      [4, "select 2"],
    ]);
  }
});

t.test("a file that can't be replayed is refused with the reason", async (t) => {
  await t.rejects(openWorkload("/nonexistent"), /can't read the workload \/nonexistent: ENOENT/);
  await t.rejects(openWorkload(t.testdir()), /must be a regular file/);
  await t.rejects(surveyOf(t, ""), /has no statement to replay in shop/);
  await t.rejects(surveyOf(t, Buffer.from("select 'ä';", "latin1")), /is not UTF-8/);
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

t.test("a replay that has stayed on one shard, or has mostly failed, doesn't pass", async (t) => {
  const resultWith = (read: number[], written: number[], tally = new Tally()) => {
    const shards = read.map((rowsRead, at) => ({
      shard: `s${at + 1}`,
      rowsRead,
      rowsWritten: written[at] ?? 0,
    }));
    return resultOf({ database: "shop", leftOut: {}, shards }, tally, []);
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
