/** Whether the machine has room for one more test. */
import { readFileSync } from "node:fs";
import { availableParallelism, cpus } from "node:os";
import { setTimeout } from "node:timers/promises";

const minLookMs = 1_000;
const maxLookMs = 15_000;
const leastIdleProcessors = 0.35;

/** With the time in iowait, which os.cpus() leaves out: before Linux 6.15, a gateway that waits in io_uring causes it. */
function idleMs(): number {
  const [, , , , idle, iowait] = readFileSync("/proc/stat", "latin1").split(/\s+/, 6);
  return 10 * (Number(idle) + Number(iowait));
}

/**
 * Watches the processors for a tenth of the time that the next job will take, because a short pause in the running tests
 * is no reason to start a long one. Under a quota the answer is no: the processors that are idle aren't ours.
 */
export async function isPartlyIdle(jobMs: number): Promise<boolean> {
  const [sinceMs, beforeMs] = [performance.now(), idleMs()];
  await setTimeout(Math.min(maxLookMs, Math.max(minLookMs, jobMs / 10)), undefined, { ref: false });
  const idleProcessors = (idleMs() - beforeMs) / (performance.now() - sinceMs);
  return availableParallelism() >= cpus().length && idleProcessors >= leastIdleProcessors;
}
