// needs: postgres
import { appendFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { judge } from "@quorate/lab/checkers/lists.ts";
import t from "tap";
import { isExpected } from "../src/errors.ts";
import { allFaults, faultAt } from "../src/faults.ts";
import { Findings } from "../src/findings.ts";
import { Journal, resultIn } from "../src/journal.ts";
import { judgeTrace } from "../src/model-check.ts";
import { isClean } from "../src/report.ts";
import {
  beginUnit,
  type Expected,
  type Found,
  idsOf,
  judgeUnits,
  oldestUnit,
  type Units,
} from "../src/units.ts";

const failure = (code: string): Error => Object.assign(new Error("it failed"), { code });

t.test("a unit is there whole or not at all, and stays once it was acknowledged or seen", async (t) => {
  const verdicts = (expected: Expected, ...looks: Found[]): string => {
    const units: Units = { last: 1, expected: { 1: expected } };
    const findings = looks.flatMap((found) => judgeUnits(units, new Map([[1, found]])));
    return findings.map(({ isLost }) => (isLost ? "lost" : "wrong")).join();
  };
  t.equal(verdicts("all", "all"), "");
  t.equal(verdicts("all", "none"), "lost");
  t.equal(verdicts("all", "part"), "lost");
  t.equal(verdicts("none", "none"), "");
  t.equal(verdicts("none", "all"), "wrong");
  t.equal(verdicts("either", "part"), "wrong");
  t.equal(verdicts("either", "none", "all"), "", "a commit may arrive late");
  t.equal(verdicts("either", "all", "none"), "lost");
});

t.test("the units that are looked for are exactly those that aren't removed", async (t) => {
  const units: Units = { last: 0, expected: {} };
  for (let turn = 0; turn < 20; turn++) {
    beginUnit(units);
  }
  t.same(idsOf(units), [15, 16, 17, 18, 19, 20]);
  t.equal(oldestUnit(units), 15);
});

t.test("only the errors of a fault are expected", async (t) => {
  for (const code of ["08007", "40001", "57P01", "ECONNRESET"]) {
    t.ok(isExpected(failure(code)), code);
  }
  for (const code of ["XX000", "XX001", "58P01", "42P01", "23505", "55006", "CERT_HAS_EXPIRED"]) {
    t.notOk(isExpected(failure(code)), code);
  }
  t.ok(isExpected(failure("55006"), ["55006"]));
  t.ok(isExpected(new Error("Connection terminated unexpectedly")));
  t.notOk(isExpected(new Error("a wrong result")));
});

t.test("an unexpected error fails the run, and a later run too", async (t) => {
  const dir = t.testdir();
  const journal = new Journal(dir, 1);
  const findings = new Findings(journal, () => undefined);
  findings.succeeded("DDL");
  findings.failed("DDL", failure("40001"));
  t.ok(isClean(await journal.result()));
  findings.failed("DDL", failure("XX000"));
  await journal.flush();
  const later = await new Journal(dir, 2).result();
  t.notOk(isClean(later));
  t.same(later.loads, { DDL: { succeeded: 1, errors: { "40001": 1, "unexpected XX000": 1 } } });
  t.equal(later.seed, 1);
});

t.test("a later process knows what was acknowledged before the last one was killed", async (t) => {
  const dir = t.testdir();
  const killed = new Journal(dir, 1);
  killed.appended({ list: 0, value: 1, outcome: "acknowledged" });
  killed.appended({ list: 0, value: 2, outcome: "refused" });
  await killed.flush();
  appendFileSync(path.join(dir, "appends.jsonl"), '[0,3,"ackno');
  const later = new Journal(dir, 1);
  const next = later.firstValue + 1;
  later.appended({ list: 0, value: next, outcome: "acknowledged" });
  const history = { appends: await later.appends(), reads: [], sums: [], claims: [] };
  const complaints = (...values: number[]): string[] =>
    Object.values(judge(history, [{ node: "n1", lists: new Map([[0, values]]) }], 0)).flat();
  t.same(complaints(1, next), []);
  t.same(complaints(1, 3, 4, next), [], "what it didn't note may be there");
  t.match(complaints(next), [/^1 was acknowledged/]);
  t.match(complaints(1), [/was acknowledged/]);
  t.match(complaints(1, 2, next), [/holds 2, which nobody wrote/]);
});

t.test("each fault comes once before any is repeated", async (t) => {
  const names = allFaults.map((_, at) => faultAt(7, allFaults, at + 1).name);
  t.equal(new Set(names).size, allFaults.length);
});

t.test("a checker of the model that fails is a complaint, and the other checks stay recorded", async (t) => {
  const dir = t.testdir();
  const journal = new Journal(dir, 1);
  journal.state.restoredAfter = 0;
  const file = path.join(dir, "trace");
  writeFileSync(file, "no event\n");
  const say = (): void => undefined;
  const judged = judgeTrace(t, { file, nodes: ["n1"], journal, findings: new Findings(journal, say), say });
  await t.resolves(judged);
  const { restoredAfter, modelCheckedAfter, other } = resultIn(dir);
  t.same([restoredAfter, modelCheckedAfter], [0, undefined]);
  t.match(other, [/^the check against the model has failed: .*line 1 of the trace is not an event/s]);
});
