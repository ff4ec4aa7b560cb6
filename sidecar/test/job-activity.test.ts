/** What a leader reports about a job. */
import { type Job, waitsForRepairKey } from "@quorate/config/jobs.ts";
import t from "tap";
import { JobActivity } from "../src/jobs/job-activity.ts";

const jobWith = (more: Partial<Job> = {}): Job =>
  ({ id: "a", epoch: 1, step: null, memory: {}, runner: { leaseMs: 20_000 }, ...more }) as Job;
const beat = (count: number, id = "a", epoch = 1) => ({ id, epoch, count, lines: [] });

t.test("a job of this shard", async (t) => {
  const activity = new JobActivity();
  activity.recorded(jobWith(), 0);
  t.same(activity.report(20_000), { ageMs: 20_000 }, "a new leader needs no heartbeat");
  activity.recorded(jobWith(), 20_000);
  t.equal(activity.report(20_001), undefined, "its runner has died");
  activity.heard(beat(1), 30_000);
  activity.heard(beat(1), 90_000);
  t.same(activity.report(91_000), { ageMs: 61_000 }, "it lives, but doesn't advance");
  activity.heard(beat(2), 92_000);
  t.same(activity.report(93_000), { ageMs: 1_000 }, "it has printed a line");
  activity.recorded(jobWith({ epoch: 2 }), 94_000);
  activity.heard(beat(3), 95_000);
  t.same(activity.report(96_000), { ageMs: 2_000 }, "a runner that was replaced doesn't count");
  activity.recorded(jobWith({ epoch: 2, memory: { [waitsForRepairKey]: true } }), 96_000);
  t.equal(activity.report(96_000), undefined, "it waits for a repair");
  activity.recorded(undefined, 97_000);
  t.equal(activity.report(97_000), undefined, "it has ended");
});

t.test("a job for all shards, which home keeps", async (t) => {
  const activity = new JobActivity();
  activity.heard(beat(1, "b"), 0);
  activity.recorded(undefined, 1_000);
  t.same(activity.report(2_000), { ageMs: 2_000 });
  t.equal(activity.report(11_000), undefined, "it has gone on to the next shard");
});
