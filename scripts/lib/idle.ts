/** Whether the machine has room for one more test. */
import { readFileSync } from "node:fs";
import { availableParallelism, cpus } from "node:os";
import { sleep } from "@quorate/common";

const lookMs = 1_000;
const leastIdleProcessors = 0.35;

/** With the time in iowait, which os.cpus() leaves out: before Linux 6.15, a gateway that waits in io_uring causes it. */
function idleMs(): number {
  const [, , , , idle, iowait] = readFileSync("/proc/stat", "latin1").split(/\s+/, 6);
  return 10 * (Number(idle) + Number(iowait));
}

/** Watches the processors for a second. Under a quota the answer is no: those that are idle aren't ours. */
export async function isPartlyIdle(): Promise<boolean> {
  const [sinceMs, beforeMs] = [performance.now(), idleMs()];
  await sleep(lookMs);
  const idleProcessors = (idleMs() - beforeMs) / (performance.now() - sinceMs);
  return availableParallelism() >= cpus().length && idleProcessors >= leastIdleProcessors;
}
