import t from "tap";
import { mergeByTime } from "../src/wrong-clocks.ts";

const hourMs = 3_600_000;

/** An entry is its true hour, and how many hours its clock was ahead then. */
function trueOrder(nowHour: number, ...sources: string[]): string {
  const entries = sources.map((text) => text.split(" ").map((word) => word.split("+").map(Number)));
  const timeOf = ([hour = 0, ahead = 0]: number[]): number => (10_000 + hour + ahead) * hourMs;
  return mergeByTime(entries, timeOf, timeOf([nowHour]))
    .map(([hour]) => hour)
    .join(" ");
}

t.test("the entries of a wrong clock stay where they were written", async (t) => {
  t.equal(trueOrder(9, "1 4", "2 3"), "1 2 3 4");
  t.equal(trueOrder(9, "1 3+960 4+960 5 8", "2 6 7"), "1 2 3 4 5 6 7 8", "it was ahead");
  t.equal(trueOrder(2_000, "1 3+960 4+960 5 8", "2 6 7"), "1 2 3 4 5 6 7 8", "and that date has passed");
  t.equal(trueOrder(9, "3+960 4+960 5", "1 6"), "1 3 4 5 6", "the list begins while it was");
  t.equal(trueOrder(9, "1 3 4+-960 5+-960 7", "2 6"), "1 2 3 4 5 6 7", "it was behind");
  t.equal(trueOrder(9, "1 2+960", "3+960 4 6", "5"), "1 2 3 4 5 6", "a source has been silent since");
  t.equal(trueOrder(-20, "1 4", "2 3"), "1 2 3 4", "our own clock is behind");
});
