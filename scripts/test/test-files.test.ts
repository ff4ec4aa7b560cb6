/** The runner of `npm test`: however a file fails, it is counted as failed. */
import path from "node:path";
import { test } from "tap";
import { digestOf, runTestFiles } from "../lib/test-files.ts";
import { planTests } from "../lib/test-plan.ts";

const withTap = (source: string): string => `import t from "${import.meta.resolve("tap")}";\n${source}`;

test("files that pass, fail, break off, or check nothing", async (t) => {
  const sources = {
    "good.mjs": withTap('t.pass("fine"); t.pass("also");'),
    "skipped.mjs": withTap('t.test("for root", { skip: process.pid > 0 }, async () => {});'),
    "bad.mjs": withTap('t.pass("fine"); t.fail("broken");'),
    "killed.mjs": withTap('t.pass("fine"); process.kill(process.pid, "SIGKILL");'),
    "unfinished.mjs": withTap('t.test("waits", () => new Promise(() => process.exit(0)));'),
    "silent.mjs": "",
  };
  const directory = t.testdir(sources);
  const said: Record<string, string> = {};
  const totals = await runTestFiles(
    Object.keys(sources).map((name) => ({ file: path.join(directory, name) })),
    (result) => {
      said[path.parse(result.file).name] = digestOf(result);
    },
  );
  t.match(said, {
    good: /^ {2}ok .* s\)$/,
    skipped: /^ {2}skipped /,
    bad: /^ {2}FAILED .*not ok 2 - broken/s,
    killed: /^ {2}FAILED .*SIGKILL/s,
    unfinished: /^ {2}FAILED /,
    silent: /^ {2}FAILED /,
  });
  t.notMatch(said["bad"], /ok 1 - fine/);
  t.same(totals, { passed: 3, failed: 5 }, "tap counts two failures in the unfinished file");
});

test("a file that never ends", async (t) => {
  const file = path.join(t.testdir({ "hangs.mjs": "setInterval(() => {}, 1000);" }), "hangs.mjs");
  const totals = await runTestFiles([{ file }], ({ output }) => t.match(output, /not done after 200 ms/), {
    jobs: 1,
    timeoutMs: 200,
  });
  t.same(totals, { passed: 0, failed: 1 });
});

test("when the time is over, only long forms are left out, and they are named", async (t) => {
  const plan = planTests(["--all", "--minutes", "40"]);
  const files = plan.kind === "tests" ? plan.files : [];
  const limitOf = (file: string) => files.find((each) => each.file === file)?.startWithinMs;
  const named = ["tests/upgrade.test.ts", "tests/backup.test.ts", "tests/away.test.ts"];
  t.same(named.map(limitOf), [undefined, undefined, 2_400_000]);

  const file = path.join(t.testdir({ "good.mjs": withTap('t.pass("fine");') }), "good.mjs");
  const order: string[] = [];
  await runTestFiles(
    [
      { file, title: "late", startWithinMs: 1 },
      { file, title: "in time", startWithinMs: 3_600_000 },
      { file, title: "alone", isAlone: true },
    ],
    (result) => order.push(result.file),
    { onLate: ({ title }) => order.push(`not ${title}`) },
  );
  t.same(order, ["alone", "not late", "in time"]);
});
