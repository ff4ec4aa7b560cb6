/** `--everything`, `--verdict` and `--all`, in a small repository whose checks are shell scripts. */
import { execFileSync } from "node:child_process";
import { appendFileSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { type Test, test } from "tap";
import type { Check } from "../lib/checks.ts";
import { ledgerPath, readLedger } from "../lib/ledger.ts";
import { runChecks, type Site } from "../lib/run-tests.ts";

type Fake = Partial<Check> & { readonly script?: string };

function repository(t: Test, fakes: Readonly<Record<string, Fake>>) {
  const files = Object.entries(fakes).map(([name, { script = "true" }]) => [name, `${script}\n`]);
  const root = t.testdir({
    ...Object.fromEntries(files),
    tests: {},
    "product.ts": "",
    "README.md": "",
    ".gitignore": "/build/\n",
  });
  const git = (...args: string[]) => execFileSync("git", args, { cwd: root, stdio: "pipe" });
  git("init");
  git("-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--allow-empty", "-m", "Begin");
  const at = (file: string) => path.join(root, file);
  const checks = Object.entries(fakes).map(
    ([name, fake]): Check => ({
      name,
      file: name,
      command: ["sh", "-c", `cd '${root}' && echo ${name} >> build/ran && . ./${name}`],
      format: "exit-code",
      suites: [],
      tier: "gate",
      needs: [],
      requires: [],
      ...fake,
    }),
  );
  async function npmTest(line: string, changes: Partial<Site> = {}) {
    rmSync(at("build/ran"), { force: true });
    const startMs = performance.now();
    let output = "";
    const code = await runChecks(line.split(" ").filter(Boolean), {
      root,
      env: {},
      checks: () => checks,
      pool: { jobs: 1, spareJobs: 0 },
      elapsedMs: () => performance.now() - startMs,
      prepare: async () => undefined,
      build: async () => undefined,
      whyNot: async (requirement) => `needs ${requirement}`,
      print: (text) => {
        output += text;
      },
      ...changes,
    });
    const ran = existsSync(at("build/ran")) ? readFileSync(at("build/ran"), "utf8").trim().split("\n") : [];
    return { code, output, ran: ran.sort().join(" "), last: output.trimEnd().split("\n").at(-1) };
  }
  return {
    at,
    npmTest,
    change: (file: string) => appendFileSync(at(file), "# changed\n"),
    ledger: () => readLedger(at(ledgerPath)),
  };
}

test("the verdict is complete only when every check has passed on these sources", async (t) => {
  const { npmTest, at, change, ledger } = repository(t, {
    good: {},
    bad: { script: "false" },
    java: { tier: "release", requires: ["java"] },
    endless: { tier: "campaign" },
  });
  t.match(await npmTest("--verdict"), { code: 1, last: "0 passed, 0 failed, 3 stale, 0 skipped" });
  t.has(await npmTest("--everything"), { code: 1, ran: "bad good", last: "1 passed, 1 failed" });
  t.match(await npmTest("--verdict"), {
    code: 1,
    output:
      /^skipped java: needs java\nfailed {2}bad: it failed at .*\n1 passed, 1 failed, 0 stale, 1 skipped\n$/,
  });
  writeFileSync(at("bad"), "true\n");
  t.match((await npmTest("--verdict")).last, "1 failed", "a failure stays until the check has passed");
  t.has(await npmTest("--everything"), { code: 0, ran: "bad" });
  t.match(await npmTest("--verdict"), { code: 1, last: "2 passed, 0 failed, 0 stale, 1 skipped" });
  t.has(await npmTest("--everything", { whyNot: async () => undefined }), { code: 0, ran: "java" });
  t.has(await npmTest("--verdict"), { code: 0, output: "3 passed, 0 failed, 0 stale, 0 skipped\n" });
  t.has(await npmTest("--everything"), { code: 0, ran: "" });

  const passedOn = ledger()["good"]?.tree;
  change("product.ts");
  t.match(await npmTest("--verdict"), { code: 1, last: "0 passed, 0 failed, 3 stale, 0 skipped" });
  writeFileSync(at("good"), "false\n");
  await npmTest("--everything");
  t.has(ledger()["good"], { result: "failed", lastPassedOn: passedOn });
});

test("a check's log can be read while it runs, and has only the present run", async (t) => {
  const script = "echo begun; until [ -e build/go ]; do sleep 0.05; done; rm build/go";
  const { npmTest, at } = repository(t, { slow: { script } });
  const log = at("build/test-logs/slow.log");
  for (const run of ["first", "second"]) {
    const running = npmTest("--tier gate");
    await poll(async () => existsSync(log) && readFileSync(log, "utf8") === "begun\n", {
      what: "its first line",
      timeoutMs: 60_000,
    });
    writeFileSync(at("build/go"), "");
    t.has(await running, { code: 0 }, run);
  }
});

test("a change voids the checks that depend on it, and no others", async (t) => {
  const { npmTest, at, change } = repository(t, {
    "a.ts": {},
    "b.ts": {},
    "imports-b.ts": { script: '# import "./b.ts"' },
    "reads-page.ts": { script: '# "README.md"' },
    "lint.ts": { suites: ["lint"] },
  });
  const voidedBy = async (act: () => void): Promise<string> => {
    act();
    return (await npmTest("--everything")).ran;
  };
  const all = (await npmTest("--everything")).ran;
  t.equal(await voidedBy(() => change("a.ts")), "a.ts lint.ts");
  t.equal(await voidedBy(() => change("b.ts")), "b.ts imports-b.ts lint.ts");
  t.equal(await voidedBy(() => change("README.md")), "lint.ts reads-page.ts");
  t.equal(await voidedBy(() => change("product.ts")), all);
  t.equal(await voidedBy(() => change("new.c")), all, "a file that git doesn't have yet");
  t.equal(await voidedBy(() => rmSync(at("product.ts"))), all);
  t.equal(await voidedBy(() => change("build/ignored")), "");
});

test("a helper counts for the checks that use it, and so does a page that it reads", async (t) => {
  const { npmTest, at, change } = repository(t, {
    "a.ts": { script: '# import "./tests/outer.ts"; import "./tests/common.ts"; import "./product.ts"' },
    "b.ts": { script: '# import "./tests/inner.ts"' },
    "starts.ts": { script: '# spawn(path.join(root, "tests", "outer.ts"))' },
    "other.ts": {},
  });
  writeFileSync(at("tests/outer.ts"), 'import "./inner.ts"; read("README.md");');
  writeFileSync(at("tests/program.ts"), 'import "./common.ts";');
  change("tests/inner.ts");
  change("tests/common.ts");
  const voidedBy = async (file: string): Promise<string> => {
    change(file);
    return (await npmTest("--everything")).ran;
  };
  const all = (await npmTest("--everything")).ran;
  t.equal(await voidedBy("README.md"), "a.ts starts.ts");
  t.equal(await voidedBy("CHANGELOG.md"), "");
  t.equal(await voidedBy("tests/outer.ts"), "a.ts starts.ts");
  t.equal(await voidedBy("tests/inner.ts"), "a.ts b.ts starts.ts");
  t.equal(await voidedBy("tests/program.ts"), all, "no check imports it, so any of them may run it");
  t.equal(await voidedBy("tests/common.ts"), all, "that program imports it");
  t.equal(await voidedBy("product.ts"), all, "an import doesn't make the product a helper");
});

test("--tier chooses tiers, and --any-tree repeats only what has failed or never run", async (t) => {
  const { npmTest, change } = repository(t, {
    quick: { tier: "quick" },
    bad: { script: "false" },
    gate: {},
    turn: { tier: "rotation" },
  });
  await npmTest("--record quick bad");
  change("product.ts");
  t.has(await npmTest("--everything --tier quick,gate --any-tree"), { ran: "bad gate" });
  t.has(await npmTest("--everything --tier quick,gate"), { ran: "bad quick" }, "control");
});

test("an interrupted run has recorded what was done, and the next one goes on", async (t) => {
  const { npmTest, at, ledger } = repository(t, {
    first: {},
    second: { script: "[ -e build/waited ] || { touch build/waited; exec sleep 600; }" },
    third: {},
  });
  const running = npmTest("--everything");
  await poll(() => existsSync(at("build/waited")), { what: "the second check", timeoutMs: 60_000 });
  t.same(Object.keys(ledger()), ["first"], "the ledger is written after every check");
  // Only the runner's listener is called, because tap has its own for this signal.
  process.listeners("SIGTERM").at(-1)?.("SIGTERM");
  t.match(await running, { code: 1, output: /1 of 3 ran .*interrupted/, last: "1 passed, 0 failed" });
  t.has(await npmTest("--everything"), { code: 0, ran: "second third" });
});

test("the slice ends on time, the gate doesn't, and CI writes no ledger", async (t) => {
  const { npmTest, at, ledger } = repository(t, {
    gate: {},
    slow: { tier: "rotation", script: "exec sleep 600" },
    long: { tier: "release" },
  });
  t.has(await npmTest("--all --minutes 0"), { code: 0, ran: "gate", last: "1 passed, 0 failed" });
  const clock = { elapsedMs: () => 0 };
  t.match(await npmTest("--all --minutes 0.01", clock), {
    code: 0,
    output: /stopped slow .*rotation: 0 of 1 ran .*no time for the others/s,
  });
  t.notOk(existsSync(at(ledgerPath)));

  await npmTest("--everything --tier rotation --minutes 0.01", clock);
  t.match(ledger(), { slow: { result: "unfinished" } });
  t.match(await npmTest("--verdict"), { last: "0 passed, 0 failed, 3 stale, 0 skipped" });
  const again = await npmTest("--everything --tier rotation --minutes 0.005", clock);
  t.notMatch(again.output, /slow/, "a check that is known not to fit isn't started");
});

test("a failure in the slice fails CI, and so does a failed build", async (t) => {
  const { npmTest } = repository(t, {
    gate: { needs: ["postgres"] },
    bad: { tier: "rotation", script: "false" },
  });
  t.match(await npmTest("--all"), { code: 1, output: /^failed: bad$/m, last: "1 passed, 1 failed" });
  const build = () => Promise.reject(new Error("no compiler"));
  t.match(await npmTest("--tier gate", { build }), {
    code: 1,
    output: /no compiler/,
    last: "0 passed, 1 failed",
  });
});

test("a run that variables have altered isn't recorded", async (t) => {
  const { npmTest } = repository(t, { gate: {} });
  await t.rejects(npmTest("--everything", { env: { QUORATE_KILLS: "0" } }), /QUORATE_KILLS may change/);
  t.has(await npmTest("--everything", { env: { QUORATE_CACHE_DIR: "/cache" } }), { code: 0, ran: "gate" });
});
