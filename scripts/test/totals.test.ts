import { test } from "tap";
import {
  add,
  failureLines,
  nodeTapTotals,
  pgRegressTotals,
  plainTotals,
  proveTotals,
} from "../lib/totals.ts";

test("node-tap's summary; what was skipped or is yet to be written has not passed", async (t) => {
  t.same(nodeTapTotals("# { total: 296, pass: 296 }\n"), { passed: 296, failed: 0 });
  t.same(nodeTapTotals("# { total: 5, pass: 1, fail: 2, todo: 1, skip: 1 }\n"), { passed: 1, failed: 3 });
  t.equal(nodeTapTotals("No valid test files found"), undefined);
});

test("pg_regress", async (t) => {
  const output = [
    "# parallel group (2 tests):  boolean char",
    "ok 1         + boolean                                   120 ms",
    "not ok 2     + char                                       20 ms",
    "ok 3         - test_setup                                200 ms",
    "# 1 of 3 tests failed.",
  ].join("\n");
  t.same(pgRegressTotals(output), { passed: 2, failed: 1 });
});

test("prove", async (t) => {
  const output = [
    "t/001_stream_rep.pl ............ ok",
    "t/002_archiving.pl ............. Dubious, test returned 29 (wstat 7424, 0x1d00)",
    "t/003_x.pl ..................... skipped: not supported",
  ].join("\n");
  t.same(proveTotals(output), { passed: 1, failed: 1 });
});

test("plain runners and sums", async (t) => {
  t.same(plainTotals("x\n12 passed, 3 failed\n"), { passed: 12, failed: 3 });
  t.equal(plainTotals("all fine"), undefined);
  t.same(add({ passed: 1, failed: 2 }, { passed: 3, failed: 4 }), { passed: 4, failed: 6 });
});

test("a failure is named by its innermost assertions, or else by its last lines", async (t) => {
  const output = [
    "# Subtest: a restore",
    "    not ok 1 - has the row",
    "      ---",
    "      at:",
    "        fileName: tests/a.test.ts",
    "        lineNumber: 12",
    "      ...",
    "not ok 1 - a restore # time=5ms",
    "# Subtest: a hang",
    "not ok 2 - timeout!",
  ];
  t.same(failureLines(output.join("\n")), ["has the row (tests/a.test.ts:12)", "timeout!"]);
  t.same(failureLines("not ok 3     + numeric 80 ms\n"), ["numeric 80 ms"]);
  t.same(failureLines("a.ts(1,1): error TS2304\n\n# exit code 1\n"), [
    "a.ts(1,1): error TS2304",
    "# exit code 1",
  ]);
});
