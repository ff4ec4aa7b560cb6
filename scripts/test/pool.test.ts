// needs: time
/** The runner of `npm test`: however a file fails, it is counted as failed. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { isAlive, poll, sleep } from "@quorate/common";
import { test } from "tap";
import { digestOf, type Job, type JobResult, type PoolOptions, runJobs } from "../lib/pool.ts";
import { add, nothing } from "../lib/totals.ts";

const withTap = (source: string): string => `import t from "${import.meta.resolve("tap")}";\n${source}`;

const jobOf = (file: string, more: Partial<Job> = {}): Job => ({
  name: path.parse(file).name,
  command: [process.execPath, file],
  ...more,
});

async function resultsOf(jobs: readonly Job[], options: Partial<PoolOptions> = {}): Promise<JobResult[]> {
  const results: JobResult[] = [];
  await runJobs(jobs, (result) => results.push(result), { spareJobs: 0, ...options });
  return results;
}

const shell = (name: string, line: string, more: Partial<Job> = {}): Job => ({
  name,
  command: ["sh", "-c", line],
  format: "exit-code",
  ...more,
});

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
  const results = await resultsOf(Object.keys(sources).map((name) => jobOf(path.join(directory, name))));
  const said = Object.fromEntries(results.map((result) => [result.name, digestOf(result)]));
  const totals = results.map((result) => result.totals).reduce(add, nothing);
  t.match(said, {
    good: /^ {2}ok .* s of CPU\)$/,
    skipped: /^ {2}skipped /,
    bad: /^ {2}FAILED .*not ok 2 - broken/s,
    killed: /^ {2}FAILED .*SIGKILL/s,
    unfinished: /^ {2}FAILED /,
    silent: /^ {2}FAILED /,
  });
  t.notMatch(said["bad"], /ok 1 - fine/);
  t.same(totals, { passed: 3, failed: 5 }, "tap counts two failures in the unfinished file");
});

test("a file that has skipped a case hasn't passed, unless the case belongs to another check", async (t) => {
  const skipping = (reason: string) =>
    withTap(`t.test("runs", async (t) => {
      t.pass("fine");
      t.test("inner", { skip: process.pid > 0 && '${reason}' }, async () => {});
    });`);
  const directory = t.testdir({
    "partly.mjs": `${skipping("needs root")} t.test("outer", { skip: process.pid > 0 }, async () => {});`,
    "smaller.mjs": skipping("only in larger.slow.test.ts"),
  });
  const jobs = ["partly.mjs", "smaller.mjs"].map((name) => jobOf(path.join(directory, name)));
  const results = await resultsOf(jobs, { jobs: 1 });
  t.same(
    results.map(({ result, skipped }) => [result, skipped]),
    [
      ["skipped", ["needs root", "no reason given"]],
      ["passed", []],
    ],
  );
});

test("commands are judged by their totals and their exit code", async (t) => {
  const jobs = [
    shell("quiet", "true"),
    shell("bad", "exit 3"),
    shell("counts", "echo 7 passed, 0 failed", { format: "totals" }),
    shell("breaks off", "echo 7 passed, 0 failed; exit 1", { format: "totals" }),
    shell("missing", "", { command: ["/nonexistent"] }),
  ];
  const results = await resultsOf(jobs, { jobs: 1 });
  t.same(
    results.map(({ totals }) => `${totals.passed}/${totals.failed}`),
    ["1/0", "0/1", "7/0", "7/1", "0/1"],
  );
  t.match(results.at(-1)?.output, /could not start \/nonexistent/);
});

test("a file that never ends", async (t) => {
  const file = path.join(t.testdir({ "hangs.mjs": "setInterval(() => {}, 1000);" }), "hangs.mjs");
  t.match(await resultsOf([jobOf(file)], { timeoutMs: 200 }), [
    { result: "failed", output: /not done after 200 ms/, totals: { passed: 0, failed: 1 } },
  ]);
});

test("the processor time of a detached process counts, and none outlives its check", async (t) => {
  const burn = `while (process.cpuUsage().user + process.cpuUsage().system < 500_000);
    fs.writeFileSync(process.argv[1] + ".new", String(process.pid));
    fs.renameSync(process.argv[1] + ".new", process.argv[1]);
    setInterval(() => {}, 1000);`;
  const file = path.join(t.testdir(), "pid");
  const line = `(setsid "$NODE" -e "$BURN" "$FILE" >/dev/null 2>&1 &); until [ -e "$FILE" ]; do sleep 0.2; done`;
  const [idle, busy] = await resultsOf(
    [
      shell("idle", "sleep 0.6"),
      shell("busy", line, { env: { NODE: process.execPath, BURN: burn, FILE: file } }),
    ],
    { jobs: 1 },
  );
  t.ok(Number(busy?.processorSeconds) >= 0.49, `${busy?.processorSeconds} s`);
  t.ok(Number(idle?.processorSeconds) < 0.3, "control: waiting costs nothing");
  t.notOk(isAlive(Number(readFileSync(file, "utf8"))));
});

test("when the run ends, a running job is unfinished and a waiting one is left out", async (t) => {
  const file = path.join(t.testdir(), "started");
  const stop = new AbortController();
  const jobs = [shell("running", `touch '${file}'; exec sleep 600`), shell("waiting", "true")];
  const results = resultsOf(jobs, { jobs: 1, stop: stop.signal });
  await poll(() => existsSync(file), { what: "the job to start", timeoutMs: 60_000 });
  stop.abort();
  t.match(await results, { length: 1, 0: { name: "running", result: "unfinished", totals: nothing } });
});

test("a job that runs alone comes first", async (t) => {
  const results = await resultsOf([
    shell("beside others", "true"),
    shell("alone", "true", { isAlone: true }),
  ]);
  t.same(
    results.map(({ name }) => name),
    ["alone", "beside others"],
  );
});

test("while there is room, the last files run beside the first", async (t) => {
  // It ends when the file that it is told to wait for has ended.
  const source = `import { existsSync, writeFileSync } from "node:fs";
    const { OWN, AWAITED } = process.env;
    while (AWAITED && !existsSync(AWAITED)) await new Promise((resolve) => setTimeout(resolve, 20));
    writeFileSync(OWN, "");`;
  const directory = t.testdir({ "waits.mjs": source });
  const file = (title: string, awaited?: string) => ({
    ...jobOf(path.join(directory, "waits.mjs")),
    name: title,
    env: { OWN: path.join(directory, title), AWAITED: awaited && path.join(directory, awaited) },
  });
  const orderOf = async (files: Job[], hasRoom: boolean): Promise<string[]> => {
    const options = { jobs: 1, spareJobs: 1, hasRoom: () => sleep(5).then(() => hasRoom) };
    return (await resultsOf(files, options)).map(({ name }) => name);
  };
  const order = await orderOf([file("a", "b"), file("b"), file("c")], true);
  t.same([order[0], order.toSorted()], ["c", ["a", "b", "c"]]);
  t.same(await orderOf([file("d"), file("e"), file("f")], false), ["d", "e", "f"], "control");
});

test("a job that ends is not replaced while the others fill the machine", async (t) => {
  const source = `import { existsSync, writeFileSync } from "node:fs";
    const { OWN, AWAITED } = process.env;
    writeFileSync(OWN, "");
    while (!existsSync(AWAITED)) await new Promise((resolve) => setTimeout(resolve, 20));`;
  const directory = t.testdir({ "waits.mjs": source });
  const file = (name: string, awaited: string) => ({
    ...jobOf(path.join(directory, "waits.mjs")),
    name,
    env: { OWN: path.join(directory, name), AWAITED: path.join(directory, awaited) },
  });
  const events: string[] = [];
  const ended = ({ name }: { name: string }) => {
    events.push(`${name} ends`);
    writeFileSync(path.join(directory, `${name} has ended`), "");
  };
  await runJobs([file("a", "c"), file("b", "b"), file("c", "a has ended")], ended, {
    jobs: 1,
    spareJobs: 1,
    hasRoom: ({ name }) => sleep(5).then(() => name === "c"),
    onStart: ({ name }) => events.push(`${name} starts`),
  });
  t.same(events, ["a starts", "c starts", "a ends", "c ends", "b starts", "b ends"]);
});
