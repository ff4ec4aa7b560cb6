import { randomUUID } from "node:crypto";
import { clusterRecordSchema, emptyRecord } from "@quorate/config/cluster-record.ts";
import type { Job, JobChange, Runner } from "@quorate/config/jobs.ts";
import { changeJobs, jobsOf } from "@quorate/proto/tables/job-planner.ts";
import t from "tap";

const runner = (isController: boolean): Runner => ({
  id: randomUUID(),
  process: "",
  isController,
  continuedBy: "leader",
  leaseMs: 1,
});
const begin = (id: string, name = "cluster restart", command = name): JobChange => ({
  kind: "begin",
  request: { id, name, input: {}, isForAllShards: false, command, by: "me" },
  runner: runner(false),
});
const apply = (jobs: readonly Job[], change: JobChange, isSilent = false): Job[] =>
  changeJobs(jobs, change, { origin: "here", now: "now", isSilent });

const id = randomUUID();
const begun = apply([], begin(id));
const takeOver = (epoch: number, isController = true, isGone = false): JobChange => ({
  kind: "takeOver",
  id,
  epoch,
  runner: runner(isController),
  isGone,
});
const end = (epoch: number, state: "done" | "failed", isFinal = false, of = id): JobChange => ({
  kind: "end",
  id: of,
  epoch,
  state,
  error: state === "failed" ? { code: "refused", message: "no" } : null,
  isFinal,
});

t.test("a shard has one job, and the job has one runner", async (t) => {
  t.same(apply(begun, begin(randomUUID())), begun, "a second job doesn't begin");
  t.same(apply(begun, takeOver(1)), begun, "nobody takes over while the lease lasts");
  t.match(apply(begun, takeOver(1, false, true)), [{ epoch: 2 }], "unless the runner is known to be gone");
  const taken = apply(begun, takeOver(1), true);
  t.match(taken, [{ epoch: 2, attempts: 1 }]);
  t.same(apply(taken, takeOver(1), true), taken, "of two that take over, one wins");
  const step = (epoch: number): JobChange => ({ kind: "step", id, epoch, step: "n2", memory: { a: 1 } });
  t.same(apply(taken, step(1)), taken, "the old runner commits no step");
  t.same(apply(taken, end(1, "done")), taken, "and doesn't end the job");
  t.match(apply(taken, step(2)), [{ step: "n2", memory: { a: 1 } }], "control");
  const over = apply(taken, end(2, "done"));
  t.same(apply(over, begin(id)), over, "a repeated beginning doesn't begin it again");
});

t.test("three failures of controllers stop a job, until somebody deals with it", async (t) => {
  t.match(apply(begun, end(1, "failed")), [{ state: "failed", isAbandoned: false }], "a person saw this one");
  let jobs = begun;
  for (const epoch of [1, 2, 3]) {
    t.match(jobs, [{ state: "running" }]);
    jobs = apply(apply(jobs, takeOver(epoch), true), end(epoch + 1, "failed"));
  }
  t.match(jobs, [{ state: "failed", isAbandoned: true, error: { message: "no" } }]);
  t.match(apply(apply(begun, takeOver(1), true), end(2, "failed", true)), [{ isAbandoned: true }], "final");
  const crashed = [1, 2, 3, 4].reduce((each, epoch) => apply(each, takeOver(epoch), true), begun);
  t.match(crashed, [{ state: "failed", isAbandoned: true }], "controllers that die count, too");

  const run = (before: Job[], name: string, command = name): Job[] => {
    const other = randomUUID();
    return apply(apply(before, begin(other, name, command)), end(1, "done", true, other));
  };
  const later = Array.from({ length: 20 }).reduce<Job[]>((each) => run(each, "policy set"), jobs);
  t.equal(later.length, 6, "the list stays short");
  t.match(later.at(-1), { id, isAbandoned: true }, "other jobs run, and don't hide it");
  const isAlarmed = (each: Job[]): boolean => each.some(({ isAbandoned }) => isAbandoned);
  t.ok(isAlarmed(run(later, "cluster restart", "cluster restart n2")), "nor does one for another node");
  t.notOk(isAlarmed(run(later, "cluster restart")));
  t.notOk(isAlarmed(apply(later, { kind: "cancel", id, isGone: false })));
});

t.test("a cancelled job keeps its shard while its runner may still act", async (t) => {
  const cancel: JobChange = { kind: "cancel", id, isGone: false };
  const asked = apply(begun, cancel);
  t.match(asked, [{ state: "running", isCancelling: true }]);
  t.match(apply(asked, takeOver(1), true), [{ state: "cancelled", epoch: 1 }], "nobody continues it");
  t.match(apply(begun, cancel, true), [{ state: "cancelled" }]);
});

t.test("a copy has no jobs, and unreadable jobs cost nothing else", async (t) => {
  t.same(jobsOf(begun, "elsewhere"), []);
  t.same(jobsOf(clusterRecordSchema.parse({ ...emptyRecord, jobs: begun }).jobs, "here"), begun, "control");
  const bad = { ...emptyRecord, version: 7, jobs: [{ ...begun[0], id: "../../cluster" }] };
  t.same(clusterRecordSchema.parse(bad), { ...emptyRecord, version: 7, jobs: [] });
});
