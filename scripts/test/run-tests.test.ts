/** `npm test` in a small repository whose checks are shell scripts. */
import { execFileSync } from "node:child_process";
import { appendFileSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { setImmediate } from "node:timers/promises";
import { poll } from "@quorate/common";
import { type Test, test } from "tap";
import type { Check } from "../lib/checks.ts";
import { hostLimits } from "../lib/host-limits.ts";
import { readResult, writeResult } from "../lib/results.ts";
import { runTests, type Site } from "../lib/run-tests.ts";
import { nothing } from "../lib/totals.ts";

type Fake = Partial<Check> & { readonly script?: string };

function repository(t: Test, fakes: Readonly<Record<string, Fake>>) {
  const files = Object.entries(fakes).map(([name, { script = "true" }]) => [name, `${script}\n`]);
  const root = t.testdir({ ...Object.fromEntries(files), ".gitignore": "/build/\n" });
  execFileSync("git", ["init"], { cwd: root, stdio: "pipe" });
  const at = (file: string) => path.join(root, file);
  const checks = Object.entries(fakes).map(
    ([name, fake]): Check => ({
      name,
      command: ["sh", "-c", `cd '${root}' && echo ${name} >> build/ran && . ./${name}`],
      format: "exit-code",
      level: "ci",
      needs: [],
      requires: [],
      ...fake,
    }),
  );
  async function npmTest(line: string, changes: Partial<Site> = {}) {
    rmSync(at("build/ran"), { force: true });
    let output = "";
    const code = await runTests(line.split(" ").filter(Boolean), {
      root,
      env: {},
      checks: () => checks,
      pool: { jobs: 1, spareJobs: 0 },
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
  return { root, at, npmTest, change: (file: string) => appendFileSync(at(file), "# changed\n") };
}

test("--resume runs what hasn't passed on these sources", async (t) => {
  const { npmTest, at, change } = repository(t, {
    good: {},
    bad: { script: "false" },
    long: { level: "slow" },
    java: { level: "slow", requires: ["java"] },
  });
  const resume = (more = "") => npmTest(`--all --slow --resume ${more}`);
  t.has(await resume(), { code: 1, ran: "bad good long", last: "2 passed, 1 failed" });
  t.has(await resume("--list"), { code: 0, ran: "", output: "bad\njava\n" });
  t.has(await resume(), { code: 1, ran: "bad" });
  writeFileSync(at("bad"), "true\n");
  t.has(await resume("--any-sources"), { code: 0, ran: "bad" });
  t.has(await resume(), { code: 0, ran: "good long" }, "the fix has outdated the other passes");
  t.has(await resume(), { code: 0, ran: "" });
  t.has(await npmTest("java"), { code: 1 }, "any other run that tests nothing fails");
  change("build/ignored");
  change("README.md");
  t.has(await resume(), { code: 0, ran: "bad good" }, "slow checks don't depend on pages");
  t.has(await npmTest("--all"), { ran: "bad good" }, "control");
});

test("the checks that took longest the last time begin first", async (t) => {
  const { npmTest, root } = repository(t, { other: {}, harm: { harms: ["I1"] } });
  t.has(await npmTest("--all --list"), { output: "harm\nother\n" }, "by a guess");
  const ran = { name: "other", output: "", totals: nothing, skipped: [], seconds: 500, processorSeconds: 1 };
  writeResult(root, { ...ran, result: "passed" }, "earlier sources");
  t.has(await npmTest("--all --list"), { output: "other\nharm\n" });
});

test("a check's log can be read while it runs, and has only the present run", async (t) => {
  const script = "echo begun; until [ -e build/go ]; do sleep 0.05; done; rm build/go";
  const { npmTest, at } = repository(t, { slow: { script } });
  const log = at("build/test-logs/slow.log");
  for (const run of ["first", "second"]) {
    const running = npmTest("--all");
    await poll(async () => existsSync(log) && readFileSync(log, "utf8") === "begun\n", {
      what: "its first line",
      timeoutMs: 60_000,
    });
    writeFileSync(at("build/go"), "");
    t.has(await running, { code: 0 }, run);
  }
});

test("a failure is printed at once with its log, and an interrupted run can be resumed", async (t) => {
  const { npmTest, at, root } = repository(t, {
    first: {},
    bad: { script: "[ -e build/waited ]" },
    second: { script: "[ -e build/waited ] || { touch build/waited; exec sleep 600; }" },
    third: {},
  });
  let output = "";
  const print = (text: string) => {
    output += text;
  };
  const running = npmTest("--all", { print });
  await poll(() => existsSync(at("build/waited")), { what: "the second check", timeoutMs: 60_000 });
  t.match(output, /FAILED {2}bad .*Its log is \S+\/build\/test-logs\/bad\.log\n$/s);
  // Only the runner's listener is called, because tap has its own for this signal.
  process.listeners("SIGTERM").at(-1)?.("SIGTERM");
  t.has(await running, { code: 1 });
  t.match(output, /2 of 4 checks ran .*interrupted\n1 passed, 2 failed\n$/s);
  t.has(await npmTest("--all --resume"), { code: 0, ran: "bad second third" });
  t.has(readResult(root, "bad"), { result: "passed", failures: 1 }, "the failure stays visible");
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
    kernel: { harms, ...skipping(noKernel, "only in larger.slow.test.ts") },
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
  const { npmTest } = repository(t, {
    gate: { needs: ["postgres"] },
    bad: { format: "tap", script: `printf '${tap}'; false` },
  });
  t.match(await npmTest("--all"), {
    code: 1,
    output: /\nfailed: bad\n {4}the row is there\n2 passed, 1 failed\n$/,
  });
  const build = () => Promise.reject(new Error("no compiler"));
  t.match(await npmTest("gate", { build }), {
    code: 1,
    output: /\nfailed: gate\n.*no compiler\n0 passed, 1 failed\n$/,
  });
});

test("the builds of PostgreSQL run side by side, each once, and before the other builds", async (t) => {
  const { npmTest } = repository(t, {
    first: { needs: ["postgres", "stock"] },
    second: { needs: ["postgres", "other-majors"] },
    skipped: { needs: ["earlier-release"], requires: ["java"] },
  });
  const events: string[] = [];
  const build = async (need: string): Promise<void> => {
    events.push(need);
    await setImmediate();
    events.push("done");
  };
  t.has(await npmTest("--all", { build }), { code: 0, ran: "first second" });
  t.same(events, ["postgres", "other-majors", "done", "done", "stock", "done"]);
});

test("--repeat runs a check until its first failure", async (t) => {
  const { npmTest } = repository(t, { steady: {}, flaky: { script: "[ $(grep -c flaky build/ran) != 2 ]" } });
  const { code, ran, output } = await npmTest("--all --repeat 4");
  t.same([code, ran], [1, "flaky flaky steady steady steady steady"]);
  t.same(output.match(/^=== run \d+, on a busy machine/gm), ["=== run 2, on a busy machine"]);
});

test("a run that variables have altered isn't recorded", async (t) => {
  const { npmTest, root } = repository(t, { gate: {} });
  const env = { QUORATE_KILLS: "0" };
  await t.rejects(npmTest("--all --resume", { env }), /QUORATE_KILLS may change/);
  t.has(await npmTest("gate", { env }), { code: 0, ran: "gate" });
  t.equal(readResult(root, "gate"), undefined);
  await npmTest("gate", { env: { QUORATE_CACHE_DIR: "/cache" } });
  t.has(readResult(root, "gate"), { result: "passed" }, "control");
});
