import t from "tap";
import { clockWarnings, minAheadMs } from "../src/status/clocks.ts";

const warningOf = (...aheadMs: (number | undefined)[]): string =>
  clockWarnings(aheadMs.map((clockAheadMs, at) => ({ node: `n${at + 1}`, clockAheadMs }))).join();

t.test("status names a clock that differs", async (t) => {
  t.equal(warningOf(0, 900, undefined), "");
  t.match(warningOf(0, 40 * 86_400_000, 0), /the clock of n2 is 40d ahead of this machine's\. Check/);
  t.match(warningOf(-60_000, -60_100, 0), /n1, n2 are 1m behind.*This machine's clock may be the wrong one/);
  t.same(
    [50, 5_000, 9_100].map((shownMs) => minAheadMs(shownMs, 100, 9_000)),
    [-50, 0, 100],
    "a slow answer is no wrong clock",
  );
});
