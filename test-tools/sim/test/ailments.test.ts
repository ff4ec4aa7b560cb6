// needs: time
/** Servers that run but are useless, and followers that have lost WAL: the cures work, and each seeded bug is found. */
import { once } from "node:events";
import { Worker } from "node:worker_threads";
import t from "tap";
import type { MutationFinding, MutationTask } from "../bin/mutation-worker.ts";
import { ailmentMutations } from "../src/ailment-mutations.ts";
import { ailmentSeeds, planOf } from "../src/plans.ts";
import { runPlan, runSeed } from "../src/run.ts";
import { type Ailment, ailments } from "../src/script.ts";

const maxSeeds = 4 * ailments.length;

t.test("each ailment is cured, or left alone", async (t) => {
  const seeds = Array.from({ length: maxSeeds }, (_, at) => ailmentSeeds + at);
  const failures = seeds.map((seed) => ({ seed, failure: runSeed(seed).failure }));
  t.same(
    failures.filter(({ failure }) => failure !== null),
    [],
  );
});

/** What happens to the node whose Postgres the ailment ends, from its first "starting" status after the restart. */
function storyOf(ailment: Ailment): string[] {
  const { failure, trace } = runPlan({ ...planOf(ailmentSeeds), ailment }, true);
  const lines = trace.map((line) => line.slice(line.indexOf(" ") + 1));
  const [node] = (lines[lines.indexOf(`--- ${ailment}`) + 1] ?? "").split(" ");
  const step = new RegExp(
    `^${node} (running \\w+|follow|fetch|elect) |^o\\d follow ${node}: ${node} (follows no leader)`,
  );
  const steps = lines.flatMap((line) => step.exec(line)?.slice(1).join("") ?? []);
  return [
    ...new Set(steps.slice(steps.indexOf("running starting"))),
    ...(failure === null ? [] : [failure.message]),
  ];
}

t.test("a leader whose WAL ends before it is consistent stays starting until it gets the rest", async (t) => {
  t.same(
    storyOf("an inconsistent leader that misses the election"),
    ["running starting", "follows no leader", "follow", "running follower"],
    "the failure table points it at its successor",
  );
  t.same(
    storyOf("an inconsistent leader, and a follower is gone").slice(0, 3),
    ["running starting", "follow", "running follower"],
    "an election that needs it recruits it as it is",
  );
  t.same(
    storyOf("an inconsistent leader that is the operator's candidate").slice(0, 5),
    ["running starting", "fetch", "running fetching", "running fenced", "elect"],
    "a fetch makes it consistent, and then it can lead",
  );
});

t.test("each seeded bug is found", async (t) => {
  const broken: Record<string, string> = { "heard-leader-replaced": "heard", "lost-wal-ignored": "I2" };
  for (const { name } of ailmentMutations) {
    const workerData: MutationTask = { name, maxSeeds };
    const worker = new Worker(new URL("../bin/mutation-worker.ts", import.meta.url), { workerData });
    const [{ invariant, message }] = (await once(worker, "message")) as [MutationFinding];
    await worker.terminate();
    t.equal(invariant, broken[name] ?? "cure", `${name}: ${message}`);
  }
});
