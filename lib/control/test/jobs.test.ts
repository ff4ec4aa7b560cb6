/** Runners, controllers and followers of a job, against a leader in memory. */
import { setImmediate } from "node:timers/promises";
import { poll } from "@quorate/common";
import type { Job, JobOutput } from "@quorate/config/jobs.ts";
import { type SidecarHandlers, startSidecarServer } from "@quorate/proto";
import type { RequestOf } from "@quorate/proto/management.ts";
import { changeJobs } from "@quorate/proto/tables/job-planner.ts";
import t from "tap";
import { z } from "zod";
import type { Deployment } from "../src/deployment/deployment.ts";
import { mergePlans } from "../src/deployment/each-shard.ts";
import { betweenSteps } from "../src/interrupt.ts";
import { runAsJob } from "../src/jobs/as-job.ts";
import { type Caller, type JobCall, JobDriver } from "../src/jobs/driver.ts";
import { hasEnded, newRunner } from "../src/jobs/runner.ts";
import { decided, declinedError, finalError, once } from "../src/jobs/steps.ts";
import { commandOf, essenceOf, jobStatuses, jobWarnings } from "../src/jobs/view.ts";
import { allRows } from "../src/operations/index.ts";
import { auditedCommand, type Row } from "../src/operations/row.ts";
import { done, reportingTo, say } from "../src/report.ts";

const call: JobCall = { name: "node add", input: {}, isForAllShards: false, command: "quorate node add" };
const until = (what: string, probe: () => boolean) => poll(probe, { what, timeoutMs: 60_000 });

class Leader {
  jobs: Job[] = [];
  isSilent = false;
  output: JobOutput | undefined;
  readonly requests = new Set<string>();

  async ask({ change, heartbeat }: RequestOf<"job">) {
    await setImmediate();
    const epoch = this.jobs[0]?.epoch;
    this.output = heartbeat !== undefined && heartbeat.epoch === epoch ? heartbeat : this.output;
    if (change !== undefined) {
      this.jobs = changeJobs(this.jobs, change, { origin: "", now: "", isSilent: this.isSilent });
      this.isSilent &&= this.jobs[0]?.epoch === epoch;
    }
    return { jobs: this.jobs, isLeader: true, isSilent: this.isSilent, output: this.output };
  }

  start(work: () => Promise<object | undefined>, caller?: Caller, asked = call) {
    const lines: string[] = [];
    const driver = new JobDriver(
      asked,
      {
        store: this,
        continuedBy: "directory",
        keepRequest: async (id) => void this.requests.add(id),
        dropRequest: (id) => void this.requests.delete(id),
        work,
      },
      caller,
    );
    const ended = reportingTo({ event: (event) => void ("text" in event && lines.push(event.text)) }, () =>
      driver.drive(),
    );
    ended.catch(() => undefined);
    return { driver, lines, ended };
  }

  control(work: () => Promise<object | undefined>) {
    return this.start(work, { kind: "controller", id: this.jobs[0]?.id ?? "" }).ended;
  }
}

/** Three steps. The first runner stands still between the first and the second, until `thaw`. */
function threeSteps() {
  const acts: string[] = [];
  const gate = Promise.withResolvers<void>();
  let runs = 0;
  const work = async () => {
    const run = ++runs;
    const name = await decided("name", z.string(), () => `n${run}`);
    for (const step of ["a", "b", "c"]) {
      await once(step, async () => {
        acts.push(`${step} ${name} by ${run}`);
        say(`did ${step}`);
      });
      if (run === 1 && step === "a") {
        acts.push("stands");
        await gate.promise;
      }
    }
    return done({ name });
  };
  return {
    acts,
    work,
    thaw: gate.resolve,
    stands: () => until("the first step", () => acts.includes("stands")),
  };
}

t.test("a runner that was frozen past a takeover does nothing more, and gets the result", async (t) => {
  const leader = new Leader();
  const { acts, work, thaw, stands } = threeSteps();
  const first = leader.start(work);
  await stands();
  await leader.control(work);
  t.equal(acts.length, 2, "a controller leaves a job alone whose lease lasts");
  leader.isSilent = true;
  await leader.control(work);
  thaw();
  t.match(await first.ended, { done: true, name: "n1" });
  t.same(acts, ["a n1 by 1", "stands", "b n1 by 2", "c n1 by 2"]);
  t.match(leader.jobs, [{ state: "done", epoch: 2 }]);
  t.equal(leader.requests.size, 0);
});

t.test("the same command follows, and another one is refused", async (t) => {
  const leader = new Leader();
  const { acts, work, thaw, stands } = threeSteps();
  const first = leader.start(work);
  await stands();
  await t.rejects(leader.start(work, undefined, { ...call, input: { zone: "b" } }).ended, {
    code: "job_running",
  });
  const second = leader.start(work);
  await until("it to follow", () => second.lines.length > 0);
  thaw();
  t.match(await Promise.all([first.ended, second.ended]), [{ name: "n1" }, { name: "n1" }]);
  t.same(second.lines.slice(1), ["did a", "did b", "did c"]);
  t.equal(acts.length, 4);
  t.equal(leader.jobs.length, 1);
});

t.test("the same command takes over at once from a process that has ended", async (t) => {
  const leader = new Leader();
  const own = newRunner({ isController: false, continuedBy: "directory" });
  const runner = { ...own, process: own.process.replace(/\d+$/, "1") };
  t.same([own, runner, { ...own, process: "elsewhere 1 1" }].map(hasEnded), [false, true, false]);
  await leader.ask({ change: { kind: "begin", request: { ...call, id: own.id, by: "" }, runner } });
  await leader.start(async () => done()).ended;
  t.match(leader.jobs, [{ id: own.id, state: "done", epoch: 2 }]);
});

t.test("Ctrl-C ends the job at its next step, also in a body that only marks its steps", async (t) => {
  const leader = new Leader();
  const gate = Promise.withResolvers<void>();
  const acts: string[] = [];
  const { driver, ended } = leader.start(async () => {
    acts.push("a");
    await gate.promise;
    betweenSteps();
    acts.push("b");
    return done();
  });
  await until("the first step", () => acts.length > 0);
  driver.cancel();
  gate.resolve();
  await t.rejects(ended, { code: "job_cancelled" });
  t.same(acts, ["a"]);
  t.match(leader.jobs, [{ state: "cancelled" }]);
  t.equal(leader.requests.size, 0);
});

t.test("controllers try three times, or once if that is final; then the status says so", async (t) => {
  for (const [error, expected] of [
    [new Error("n2 is away"), 3],
    [finalError("n2 is away"), 1],
  ] as const) {
    const leader = new Leader();
    const runner = newRunner({ isController: false, continuedBy: "directory" });
    await leader.ask({ change: { kind: "begin", request: { ...call, id: runner.id, by: "" }, runner } });
    let attempts = 0;
    for (let round = 0; round < 5; round++) {
      leader.isSilent = true;
      await t.rejects(
        leader.control(async () => {
          attempts += 1;
          throw error;
        }),
        /n2 is away/,
      );
    }
    t.equal(attempts, expected);
    t.match(jobWarnings(jobStatuses({ jobs: leader.jobs, isLeader: true, isSilent: false })), [
      /^JOB FAILED: "quorate node add": n2 is away/,
    ]);
  }
});

t.test(
  "a job that nobody has agreed to is cancelled, also if its terminal has gone at the question",
  async (t) => {
    const leader = new Leader();
    const runner = newRunner({ isController: false, continuedBy: "directory" });
    await leader.ask({ change: { kind: "begin", request: { ...call, id: runner.id, by: "" }, runner } });
    leader.isSilent = true;
    await t.rejects(
      leader.control(() => Promise.reject(declinedError("no terminal"))),
      /no terminal/,
    );
    t.match(leader.jobs, [{ state: "cancelled", isAbandoned: false }]);
  },
);

t.test("a job is shown as its command, without values that may be secrets", async (t) => {
  const rows = await allRows();
  const shown = (name: string, input: Record<string, unknown>, shard?: string): string =>
    commandOf(name, rows[name]?.input ?? z.object({}), input, { shard });
  t.equal(shown("cluster restart", { ids: ["n1", "n2"], wait: 5 }), "quorate cluster restart n1 n2 --wait 5");
  t.equal(shown("node remove", { id: "n4", purge: true }, "s2"), "quorate node remove n4 --purge --shard s2");
  t.equal(
    shown("cluster set", { value: { "app.key": "secret", work_mem: "8MB" }, unset: ["a"] }),
    "quorate cluster set app.key=… work_mem=8MB --unset a",
  );
  t.same(essenceOf({ ids: [], value: {}, dryRun: false, wait: 0 }), { wait: 0 });
});

t.test("a job's warning, which viewers see, has no values", async (t) => {
  const job = { id: "", by: "", startedAt: "", step: null, error: null, attempts: 0, isAbandoned: false };
  t.match(jobWarnings([{ ...job, state: "interrupted", command: "quorate cluster set a='b c'" }]), [
    /"quorate cluster set a=…"/,
  ]);
});

t.test("commands that change data reach the audit trail, without URLs and SQL", async (t) => {
  const rows = await allRows();
  const shown = (name: string, input: Record<string, unknown>) =>
    auditedCommand(name, rows[name] as Row, input);
  t.equal(await shown("import", { url: "postgres://u:p@ss@h/d", name: "w" }), "quorate import --name w");
  t.equal(await shown("alter", { table: "t", changes: ["drop a"], back: ["a=1"] }), "quorate alter t");
  t.equal(await shown("materialize", { table: "t", query: "select 1" }), "quorate materialize t");
  t.equal(await shown("workflow switch", { name: "w" }), "quorate workflow switch w");
  t.equal(await shown("session end-all", { user: "u", yes: true }), "quorate session end-all --user u --yes");
  t.equal(await shown("session end-all", { user: "u" }), undefined);
  t.equal(await shown("workflow switch", { dryRun: true }), undefined);
});

t.test("a command that runs without a job, because no node leads, reaches the audit trail", async (t) => {
  const events: unknown[] = [];
  const handlers = {
    getStatus: () => Promise.reject(new Error("down")),
    record: async ({ event }: { event: string }) => ({ ok: events.push(JSON.parse(event)) > 0 }),
  } as unknown as SidecarHandlers;
  const { port, stop } = await startSidecarServer(
    { host: "127.0.0.1", port: 0, onError: () => undefined },
    handlers,
  );
  t.teardown(stop);
  const nodes = [{ id: "n1", host: "127.0.0.1", ports: { grpc: port } }];
  const cluster = { file: { cluster: "main", nodes }, provider: {} } as unknown as Deployment;
  const row = { scope: "shard", input: z.object({}), run: async () => ({}) };
  const find = async () => cluster;
  await runAsJob({
    name: "cluster restart",
    row,
    input: {},
    target: { dir: "" },
    cluster,
    find,
    caller: undefined,
  });
  t.match(events, [{ kind: "change", row: "job", outcome: "finished: quorate cluster restart" }]);
});

t.test("the plan for all shards is refused if one of them refuses", async (t) => {
  const plan = (kind: string) => ({ steps: [{ what: "change" }], end: { kind, reason: kind } });
  t.same(
    mergePlans([
      ["s1", plan("done")],
      ["s2", plan("refused")],
    ]),
    {
      steps: [{ what: "s1: change" }, { what: "s2: change" }],
      end: { kind: "refused", reason: "s2: refused" },
    },
  );
});
