/** Servers that run but are useless, and followers that have lost WAL: the cures work, and each seeded bug is found. */
import { once } from "node:events";
import { Worker } from "node:worker_threads";
import t from "tap";
import type { MutationFinding, MutationTask } from "../bin/mutation-worker.ts";
import { ailmentMutations } from "../src/ailment-mutations.ts";
import { ailmentSeeds } from "../src/plans.ts";
import { runSeed } from "../src/run.ts";
import { ailments } from "../src/script.ts";

const maxSeeds = 4 * ailments.length;

t.test("each ailment is cured, or left alone", async (t) => {
  const seeds = Array.from({ length: maxSeeds }, (_, at) => ailmentSeeds + at);
  const failures = seeds.map((seed) => ({ seed, failure: runSeed(seed).failure }));
  t.same(
    failures.filter(({ failure }) => failure !== null),
    [],
  );
});

t.test("each seeded bug is found", async (t) => {
  for (const { name } of ailmentMutations) {
    const workerData: MutationTask = { name, maxSeeds };
    const worker = new Worker(new URL("../bin/mutation-worker.ts", import.meta.url), { workerData });
    const [{ invariant, message }] = (await once(worker, "message")) as [MutationFinding];
    await worker.terminate();
    t.equal(invariant, name === "heard-leader-replaced" ? "heard" : "cure", `${name}: ${message}`);
  }
});
