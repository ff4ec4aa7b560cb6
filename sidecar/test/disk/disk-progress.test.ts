/** A write that waits behind bulk work, and one that waits for a disk which hangs. */
import { diskHangsAfterMs } from "@quorate/consensus/observation.ts";
import t from "tap";
import { DiskProgress } from "../../src/disk/disk-progress.ts";
import { NodeDelays } from "../../src/node-delays.ts";

/** One write waits from the start. Returns when the disk counts as hanging. */
function hangsAtMs(megabytesAt: (second: number) => number | undefined, isOwnLoad = true): number {
  let nowMs = 0;
  const progress = new DiskProgress(() => {
    const megabytes = megabytesAt(nowMs / 1_000);
    return megabytes === undefined ? undefined : megabytes * 2 ** 20;
  });
  while (progress.stuckMs(nowMs, isOwnLoad, nowMs) <= diskHangsAfterMs) {
    nowMs += 250;
  }
  return nowMs;
}

t.test("a disk that is saturated doesn't hang", async (t) => {
  const saturated = (second: number): number => 12 * second;
  const stopsLater = (second: number): number => saturated(Math.min(second, 10));
  t.equal(hangsAtMs(saturated), 60_250, "until no queue can explain the wait");
  t.equal(hangsAtMs(stopsLater), 12_250, "it hangs in the middle of the work");
  for (const [why, atMs] of Object.entries({
    "it completes nothing": hangsAtMs(() => 500),
    "it completes next to nothing": hangsAtMs((second) => second / 10),
    "another program saturates it": hangsAtMs(saturated, false),
    "the kernel has no counts of it": hangsAtMs(() => undefined),
  })) {
    t.equal(atMs, 2_250, why);
  }
});

t.test("bulk work is noticed as soon as it begins, and remembered for a minute", async (t) => {
  const delays = new NodeDelays();
  const isBulkAt = (second: number, megabytes: number): boolean => {
    delays.heard({ lateMs: 0, walWriteAgeMs: 0, ioBytes: megabytes * 2 ** 20 }, second * 1_000);
    return delays.hasBulkWork;
  };
  t.same(
    [isBulkAt(0, 5), isBulkAt(10, 6), isBulkAt(11, 90), isBulkAt(50, 90), isBulkAt(100, 90)],
    [false, false, true, true, false],
  );
});
