/** `--everything`, `--verdict`, `--all` and `--ten-runs`, in a small repository whose checks are shell scripts. */
import { execFileSync } from "node:child_process";
import { appendFileSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { setImmediate } from "node:timers/promises";
import { poll } from "@quorate/common";
import { type Test, test } from "tap";
import { admittedPath, type Check, textHash } from "../lib/checks.ts";
import { costsPath } from "../lib/costs.ts";
import { hostLimits } from "../lib/host-limits.ts";
import { type Entry, readTable, resultsPath, writeTable } from "../lib/ledger.ts";
import { runChecks, type Site } from "../lib/run-tests.ts";

const verdictPath = "tests/verdicts/1.0.0.json";

type Fake = Partial<Check> & { readonly script?: string };

function repository(t: Test, fakes: Readonly<Record<string, Fake>>) {
  const files = Object.entries(fakes).map(([name, { script = "true" }]) => [name, `${script}\n`]);
  const root = t.testdir({
    ...Object.fromEntries(files),
    tests: {},
    ".ci": {},
    "package.json": '{"version": "1.0.0"}',
    "product.ts": "",
    "README.md": "",
    ".gitignore": "/build/\n",
  });
  const git = (...args: string[]) => execFileSync("git", args, { cwd: root, stdio: "pipe" });
  git("init");
  const commit = () => {
    git("add", "--all");
    git("-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-m", "Go on");
  };
  const at = (file: string) => path.join(root, file);
  commit();
  writeFileSync(at(".ci/base"), git("rev-parse", "HEAD"));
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
    commit,
    git,
    ledger: () => readTable<Entry>(at(verdictPath)),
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
      /^According to .*\nskipped java: needs java\nfailed {2}bad: it failed at .*\n1 passed, 1 failed, 0 stale, 1 skipped\n$/,
  });
  writeFileSync(at("bad"), "true\n");
  t.match((await npmTest("--verdict")).last, "1 failed", "a failure stays until the check has passed");
  t.has(await npmTest("--everything"), { code: 0, ran: "bad good" }, "a fix asks for the whole gate");
  t.match(await npmTest("--verdict"), { code: 3, last: "2 passed, 0 failed, 0 stale, 1 skipped" });
  t.has(await npmTest("--everything", { whyNot: async () => undefined }), { code: 0, ran: "java" });
  t.has(await npmTest("--verdict"), {
    code: 0,
    output: `According to ${verdictPath}:\n3 passed, 0 failed, 0 stale, 0 skipped\n`,
  });
  t.has(await npmTest("--everything"), { code: 0, ran: "" });

  change("product.ts");
  t.match(await npmTest("--verdict"), { code: 1, last: "0 passed, 0 failed, 3 stale, 0 skipped" });
  writeFileSync(at("good"), "false\n");
  await npmTest("--everything");
  t.has(ledger()["good"], { result: "failed" });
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

test("a fix to a candidate asks for the gate and the checks of its feature", async (t) => {
  const { npmTest, at, change, commit } = repository(t, {
    gate: {},
    "backup-a": { tier: "rotation" },
    "shard-backup": { tier: "release" },
    "shard-a": { tier: "release" },
    failover: { tier: "rotation" },
  });
  const askedBy = async (file: string): Promise<string> => {
    change(file);
    return (await npmTest("--everything")).ran;
  };
  t.equal((await npmTest("--everything")).ran, "backup-a failover gate shard-a shard-backup");
  change("restore.ts");
  t.match(await npmTest("--verdict"), { code: 1, last: "2 passed, 0 failed, 3 stale, 0 skipped" });
  t.equal(await askedBy("restore.ts"), "backup-a gate shard-backup", "a file that git doesn't have yet");
  t.equal(await askedBy("product.ts"), "failover gate", "a file of no feature belongs to the core");
  t.equal(await askedBy("shard-a"), "gate shard-a", "a test counts only for itself");
  t.equal(await askedBy("backup.md"), "gate");
  t.equal(await askedBy("build/ignored"), "");
  t.equal(await askedBy("package-lock.json"), "backup-a failover gate shard-a shard-backup");

  commit();
  rmSync(at("build"), { recursive: true });
  t.has(await npmTest("--verdict"), { code: 0 }, "the committed verdict is all that another clone needs");
  writeFileSync(at("package.json"), '{"version": "1.1.0"}');
  t.match(await npmTest("--verdict"), { code: 1, last: "0 passed, 0 failed, 5 stale, 0 skipped" });
});

test("a feature's run is no part of a verdict, and writes only to build/", async (t) => {
  const { npmTest, git, commit } = repository(t, {
    "backup-gate": {},
    "backup-a": { tier: "rotation" },
    "backup-long": { tier: "release" },
    "shard-a": { tier: "rotation" },
  });
  commit();
  t.has(await npmTest("--feature backups"), { code: 0, ran: "backup-a backup-gate" });
  t.has(await npmTest("--everything --feature backups"), { code: 0, ran: "backup-long" });
  t.equal(git("status", "--porcelain").toString(), "");
  t.match(await npmTest("--verdict"), { last: "0 passed, 0 failed, 4 stale, 0 skipped" });
});

test("a verdict shows a pass that followed a failure on the same sources", async (t) => {
  const { npmTest } = repository(t, { flaky: { script: "[ -e build/once ] || ! touch build/once" } });
  t.has(await npmTest("--everything"), { code: 1, ran: "flaky" });
  await npmTest("--everything");
  t.match((await npmTest("--verdict")).output, /flaky: but 1 of its runs on the same sources failed/);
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
  t.match(await running, { code: 1, output: /1 of 3 ran .*interrupted/, last: "1 passed, 1 failed" });
  t.has(await npmTest("--everything"), { code: 0, ran: "second third" });
});

test("CI runs the gate and the changed tests, the same before and after a commit", async (t) => {
  const { npmTest, at, change, commit } = repository(t, {
    gate: {},
    edited: { tier: "rotation" },
    costly: { tier: "rotation" },
    untouched: { tier: "rotation" },
    long: { tier: "release" },
    kubernetes: { tier: "release", requires: ["kubernetes"] },
    added: { tier: "rotation" },
  });
  writeTable(at(costsPath), { costly: [900, 900] });
  for (const file of ["edited", "costly", "long", "kubernetes", "added"]) {
    change(file);
  }
  const listed = (await npmTest("--all --list")).output;
  t.match(listed, /^changed, but left out: costly: it would add 514 s/m);
  t.match(listed, /^changed, but left out: long: it is in the tier release/m);
  t.match(await npmTest("--all"), {
    code: 0,
    ran: /^added edited gate$/,
    output: /^changed, but left out: kubernetes: it needs kubernetes/m,
  });
  commit();
  t.equal((await npmTest("--all --list")).output, listed, "neither results nor a commit change the list");
  t.has(
    await npmTest("--all --minutes 0"),
    { code: 1, ran: "gate", last: "1 passed, 1 failed" },
    "a deadline doesn't cut the gate, but the changed tests are missing",
  );
  t.notOk(existsSync(at(verdictPath)));

  writeFileSync(at(".ci/base"), "0123abc\n");
  await t.rejects(npmTest("--all"), /names "0123abc", which is no commit/);
});

test("a run ends at its deadline, and starts no check that is known not to fit", async (t) => {
  const { npmTest, at } = repository(t, { slow: { tier: "rotation", script: "exec sleep 600" } });
  const clock = { elapsedMs: () => 0 };
  const first = await npmTest("--everything --minutes 0.01", clock);
  t.match(first.output, /stopped slow .*rotation: 0 of 1 ran .*no time for the others/s);
  t.match(first, {
    code: 1,
    output: /\nfailed: the run ended before 1 of its checks did\n0 passed, 1 failed\n$/,
  });
  t.match(await npmTest("--verdict"), { last: "0 passed, 0 failed, 1 stale, 0 skipped" });
  writeTable(at(costsPath), { slow: [600, 1] });
  const second = await npmTest("--everything --minutes 0.01", clock);
  t.notMatch(second.output, /slow/);
  t.equal(second.code, 1);
});

test("a run fails if it has skipped the check of a harm, unless no package could have helped", async (t) => {
  const skipping = (...reasons: string[]): Fake => {
    const points = reasons.map((reason, at) => `ok ${at + 1} - a case # SKIP ${reason}`);
    const totals = `# { total: ${reasons.length}, pass: 0, skip: ${reasons.length} }`;
    return { format: "tap", script: `cat <<'END'\n${[...points, totals].join("\n")}\nEND` };
  };
  const noKernel = `${hostLimits.noNamespaces}: permission denied`;
  const harms = ["I1", "rows are lost"];
  const { npmTest } = repository(t, {
    good: { harms },
    bad: { script: "false" },
    harmless: skipping("needs helm"),
    root: { harms, ...skipping("needs root") },
    java: { harms, requires: ["java"] },
    kernel: { harms, ...skipping(noKernel, 'only in the suite "larger"') },
    both: { harms, ...skipping(noKernel, "needs root") },
  });
  t.has(await npmTest("good harmless"), { code: 0, last: "1 passed, 0 failed" }, "control");
  t.match(await npmTest("good root"), {
    code: 1,
    output:
      /\nfailed: root was skipped, but must try I1; rows are lost\n {4}needs root\n1 passed, 1 failed\n$/,
  });
  t.has(await npmTest("good java both"), { code: 1, last: "1 passed, 2 failed" });
  t.match(await npmTest("good kernel"), {
    code: 3,
    output: /\nincomplete: kernel was skipped, .*\n {4}network namespaces .*\n1 passed, 0 failed\n$/,
  });
  t.has(await npmTest("good kernel bad"), { code: 1 });
});

test("the last lines name each failed check and its assertion; a failed build is a failure", async (t) => {
  const tap = "    not ok 1 - the row is there\\nnot ok 1 - a restore\\n# { total: 2, pass: 1, fail: 1 }\\n";
  const { npmTest, change } = repository(t, {
    gate: { needs: ["postgres"] },
    bad: { tier: "rotation", format: "tap", script: `printf '${tap}'; false` },
  });
  change("bad");
  t.match(await npmTest("--all"), {
    code: 1,
    output: /\nfailed: bad\n {4}the row is there\n2 passed, 1 failed\n$/,
  });
  const build = () => Promise.reject(new Error("no compiler"));
  t.match(await npmTest("--tier gate", { build }), {
    code: 1,
    output: /\nfailed: gate\n.*no compiler\n0 passed, 1 failed\n$/,
  });
});

test("the builds of PostgreSQL run side by side, each once, and before the other builds", async (t) => {
  const { npmTest } = repository(t, {
    first: { needs: ["postgres", "addon"] },
    second: { needs: ["postgres", "other-majors"] },
    skipped: { needs: ["earlier-release"], requires: ["java"] },
  });
  const events: string[] = [];
  const build = async (need: string): Promise<void> => {
    events.push(need);
    await setImmediate();
    events.push("done");
  };
  t.has(await npmTest("--tier gate", { build }), { code: 0, ran: "first second" });
  t.same(events, ["postgres", "other-majors", "done", "done", "addon", "done"]);
});

test("ten passes in a row admit a test, and its first failure ends its runs", async (t) => {
  const { npmTest, at } = repository(t, {
    steady: { owesTenRuns: true },
    flaky: { owesTenRuns: true, script: "[ $(grep -c flaky build/ran) != 4 ]" },
    java: { requires: ["java"] },
  });
  const { code, ran, output } = await npmTest("--ten-runs");
  t.same([code, ran], [1, `${"flaky ".repeat(4)}${"steady ".repeat(10)}`.trim()]);
  t.equal(output.match(/^=== run \d+, on a busy machine/gm)?.length, 3);
  t.same(readTable(at(admittedPath)), { steady: textHash("steady", at(".")) });
  t.has(await npmTest("--ten-runs steady java"), { code: 1 }, "a skip is no pass");
});

test("costs are rounded, and change only when a passing run differs clearly", async (t) => {
  const { npmTest, at } = repository(t, { same: {}, cheaper: {}, added: {}, failed: {} });
  const run = (processorSeconds: number, result = "passed") => ({ result, seconds: 33.3, processorSeconds });
  writeTable(at(costsPath), { same: [50, 50], cheaper: [50, 50], failed: [50, 50], gone: [1, 1] });
  writeTable(at(resultsPath), {
    same: run(58),
    cheaper: run(7.2),
    added: run(171),
    failed: run(1, "failed"),
  });
  await npmTest("--save-costs");
  t.same(readTable(at(costsPath)), { added: [35, 150], cheaper: [35, 7], failed: [50, 50], same: [50, 50] });
});

test("a run that variables have altered isn't recorded", async (t) => {
  const { npmTest, at } = repository(t, { gate: {} });
  const env = { QUORATE_KILLS: "0" };
  await t.rejects(npmTest("--everything", { env }), /QUORATE_KILLS may change/);
  await t.rejects(npmTest("--ten-runs gate", { env }), /QUORATE_KILLS may change/);
  t.has(await npmTest("gate", { env }), { code: 0, ran: "gate" });
  t.notOk(existsSync(at(resultsPath)));
  t.has(await npmTest("--everything", { env: { QUORATE_CACHE_DIR: "/cache" } }), { code: 0, ran: "gate" });
});
