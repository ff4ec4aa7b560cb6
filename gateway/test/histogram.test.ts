// needs: postgres
import t from "tap";
import { Histogram } from "../src/stats/histogram.ts";

t.test("a value counts in the lowest bucket whose edge is above it, or in the last one", async (t) => {
  const values = Array.from({ length: 500 }, (_, at) => 0.0003 * 1.06 ** at);
  const misplaced = values.filter((ms) => {
    const histogram = new Histogram();
    histogram.add(ms);
    const { counts } = histogram;
    return counts.at(counts.findIndex((_, bucket) => histogram.upperMs(bucket) > ms)) !== 1;
  });
  t.same(misplaced, []);
});
