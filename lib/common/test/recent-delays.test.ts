import t from "tap";
import { RecentPeak } from "../src/recent-delays.ts";

t.test("a peak is kept for at least one period, and at most two", async (t) => {
  const peak = new RecentPeak(100);
  t.same([peak.note(7, 99), peak.note(3, 199), peak.note(1, 200), peak.note(0, 400)], [7, 7, 3, 0]);
});
