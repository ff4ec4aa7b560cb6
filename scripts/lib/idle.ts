/** Whether the machine has room for one more test. */
import { availableParallelism, cpus } from "node:os";
import { sleep } from "@quorate/common";

const lookMs = 1_000;
const leastIdleProcessors = 0.35;

const idleMs = (): number => cpus().reduce((sum, { times }) => sum + times.idle, 0);

/** Watches the processors for a second. Under a quota the answer is no: those that are idle aren't ours. */
export async function isPartlyIdle(): Promise<boolean> {
  const [sinceMs, beforeMs] = [performance.now(), idleMs()];
  await sleep(lookMs);
  const idleProcessors = (idleMs() - beforeMs) / (performance.now() - sinceMs);
  return availableParallelism() >= cpus().length && idleProcessors >= leastIdleProcessors;
}
