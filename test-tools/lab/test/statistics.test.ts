import t from "tap";
import { medianInterval } from "../src/statistics.ts";

t.test("the interval of a median has the ranks of the sign test's table", async (t) => {
  const ranks = (length: number) => medianInterval(Array.from({ length }, (_, at) => length - at));
  t.strictSame([4, 5, 10, 20].map(ranks), [undefined, [1, 5], [2, 9], [6, 15]]);
});
