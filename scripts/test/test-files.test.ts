/** The runner of `npm test`: however a file fails, it is counted as failed. */
import path from "node:path";
import { sleep } from "@quorate/common";
import { test } from "tap";
import { digestOf, runTestFiles, type TestFile } from "../lib/test-files.ts";
import { planTests } from "../lib/test-plan.ts";
import { skipReasons } from "../lib/totals.ts";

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

test("a file that passes tells what it has skipped", async (t) => {
  const source = withTap(`t.test("runs", async (t) => {
      t.pass("fine");
      t.test("inner", { skip: process.pid > 0 && "needs root" }, async () => {});
    });
    t.test("outer", { skip: process.pid > 0 }, async () => {});`);
  const file = path.join(t.testdir({ "partly.mjs": source }), "partly.mjs");
  await runTestFiles([{ file }], ({ output }) =>
    t.same(skipReasons(output), ["needs root", "no reason given"]),
  );
});

test("a file that never ends", async (t) => {
  const file = path.join(t.testdir({ "hangs.mjs": "setInterval(() => {}, 1000);" }), "hangs.mjs");
  const totals = await runTestFiles([{ file }], ({ output }) => t.match(output, /not done after 200 ms/), {
    jobs: 1,
    timeoutMs: 200,
  });
  t.same(totals, { passed: 0, failed: 1 });
});

test("the upgrade runs first, and alone", async (t) => {
  const plan = planTests(["--all"]);
  const alone = (plan.kind === "tests" ? plan.files : []).filter(({ isAlone }) => isAlone);
  t.match(alone, [{ file: "tests/upgrade.test.ts" }]);

  const file = path.join(t.testdir({ "good.mjs": withTap('t.pass("fine");') }), "good.mjs");
  const order: string[] = [];
  await runTestFiles(
    [
      { file, title: "beside others" },
      { file, title: "alone", isAlone: true },
    ],
    (result) => order.push(result.file),
  );
  t.same(order, ["alone", "beside others"]);
});

test("while there is room, the last files run beside the first", async (t) => {
  // It ends when the file that it is told to wait for has ended.
  const source = `import { existsSync, writeFileSync } from "node:fs";
    const { OWN, AWAITED } = process.env;
    while (AWAITED && !existsSync(AWAITED)) await new Promise((resolve) => setTimeout(resolve, 20));
    writeFileSync(OWN, "");`;
  const directory = t.testdir({ "waits.mjs": source });
  const file = (title: string, awaited?: string) => ({
    file: path.join(directory, "waits.mjs"),
    title,
    env: { OWN: path.join(directory, title), AWAITED: awaited && path.join(directory, awaited) },
  });
  const orderOf = async (files: TestFile[], hasRoom: boolean): Promise<string[]> => {
    const order: string[] = [];
    const options = { jobs: 1, spareJobs: 1, hasRoom: () => sleep(5).then(() => hasRoom) };
    await runTestFiles(files, (result) => order.push(result.file), options);
    return order;
  };
  const order = await orderOf([file("a", "b"), file("b"), file("c")], true);
  t.same([order[0], order.toSorted()], ["c", ["a", "b", "c"]]);
  t.same(await orderOf([file("d"), file("e"), file("f")], false), ["d", "e", "f"], "control");
});
