import t from "tap";
import {
  loadsOf,
  longGapsOf,
  reportOf,
  resourcesOf,
  rowsOf,
  summaryOf,
  tableOf,
  trendOf,
  withTable,
} from "../src/report.ts";
import type { Result, Strike } from "../src/result.ts";

const strike = (fault: string, gapMs: number, load?: number): Strike => ({
  fault,
  aimMs: 300,
  gapMs,
  wholeMs: 10,
  ...(load === undefined ? {} : { load }),
});
const result = (strikes: readonly Strike[], lost: readonly string[] = []): Result => ({
  strikes,
  acknowledged: 7,
  reads: 5,
  lost,
  seenThenLost: [],
  other: [],
});

t.test("a row per fault over all clusters, with the load of those that noted it", async (t) => {
  const results = [result([strike("kill", 100), strike("cut", 1_000, 8)]), result([strike("kill", 300, 2)])];
  const strikes = results.flatMap((each) => each.strikes);
  t.match(rowsOf(strikes), [
    { fault: "kill", count: 2, gapP50Ms: 100, gapP99Ms: 300, gapMaxMs: 300, loadP50: 2 },
    { fault: "cut", count: 1, gapP50Ms: 1_000, loadP50: 8 },
  ]);
  t.match(rowsOf([strike("kill", 1)]), [{ loadP50: null }]);
  t.match(tableOf(results), /^\| kill \| 2 \| 100 \| 300 \| 300 \| 300 \| 10 \| 2 \|$/m);
  t.match(summaryOf(results), /^3 faults, 14 acknowledged appends, 10 reads of lists: 0 lost/);
  t.match(summaryOf([result([], ["n1 lacks 5\nits status"])]), /1 lost.*\n- n1 lacks 5$/);
});

t.test("every gap above 5 s is listed under its kind of fault", async (t) => {
  const long = (gapMs: number) => ({ ...strike("cut", gapMs), waits: { processor: 0.9, disk: 0.05 } });
  const rows = longGapsOf([
    result([strike("kill", 5_000), long(5_001), strike("freeze", 6_000), long(7_200)]),
  ]);
  t.same(rows.split("\n").slice(2), [
    "| cut | 5.0 s (2), 7.2 s (4) | 90 % | 5 % |",
    "| freeze | 6.0 s (3) | – | – |",
  ]);
  t.equal(longGapsOf([result([strike("kill", 5_000)])]), "There was none.");
});

t.test("another mix of faults at the end doesn't look like a slower cluster", async (t) => {
  const many = (count: number, fault: string, gapMs: number): Strike[] =>
    Array(count).fill(strike(fault, gapMs));
  const start = [...many(90, "kill", 100), ...many(10, "cut", 1_000), ...many(50, "kill", 7)];
  const mixed = trendOf(result([...start, ...many(10, "kill", 100), ...many(90, "cut", 1_000)]));
  t.match(mixed, /the first 100 \| 100 \|.*\n\| the last 100 \| 1000 \|/);
  t.match(mixed, /gap at the end was 1\.00 times/);
  t.match(trendOf(result([...start, ...many(100, "kill", 300)])), /gap at the end was 3\.00 times/);
  t.equal(trendOf(result([strike("kill", 1)])), undefined);
});

t.test("resources show the peak of each tenth of a run", async (t) => {
  const samples = Array.from({ length: 100 }, (_, at) => ({
    after: 10 * (at + 1),
    figures: { WAL: at === 14 ? 900 : 100 },
  }));
  const lines = resourcesOf(samples).split("\n");
  t.equal(lines.length, 12);
  t.same(lines.slice(2, 5), ["| 100 | 100 |", "| 200 | 900 |", "| 300 | 100 |"]);
});

t.test("the report says which faults were checked against the model", async (t) => {
  const run = result([strike("kill", 1), strike("cut", 1)]);
  const checked = { ...run, modelCheckedAfter: 2, outsideModel: 1 };
  t.match(reportOf([run]), /^NOT CHECKED against the model: 2 of 2 faults\.$/m);
  t.match(
    reportOf([checked]),
    /^The model allows the recorded steps of 2 faults\. .* outside the model: 1\.$/m,
  );
  t.match(reportOf([{ ...checked, modelCheckedAfter: 1 }]), /NOT CHECKED against the model: 1 of 2 faults/);
  t.match(reportOf([checked, run]), /NOT CHECKED against the model: 2 of 4 faults/);
});

t.test("a load that never succeeded shows", async (t) => {
  t.match(loadsOf({ DDL: { succeeded: 0, errors: { "40001": 2 } } }), "| DDL | 0 | 2 × 40001 |");
});

t.test("the report goes between the marks of a page", async (t) => {
  const page = "before\n<!-- table -->\nold\n<!-- /table -->\nafter\n";
  t.equal(withTable(page, "new"), "before\n<!-- table -->\nnew\n<!-- /table -->\nafter\n");
  t.throws(() => withTable("no marks", "new"), /has no/);
});
