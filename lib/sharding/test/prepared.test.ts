import { test } from "tap";
import { argumentsOfExecute, beforeExecute, partsOfPrepare } from "../src/index.ts";

test("the parts of PREPARE", async (t) => {
  for (const [text, types, statement] of [
    ["PREPARE p AS SELECT 1 AS a", [], "SELECT 1 AS a"],
    [
      'prepare "as" (numeric(5, 2), int[] /* , */) as (values ($1))',
      ["numeric(5, 2)", "int[]"],
      "(values ($1))",
    ],
    ["prepare p(timestamp with time zone)as/**/table t", ["timestamp with time zone"], "table t"],
  ] as const) {
    const parts = partsOfPrepare(text);
    t.same([parts.types, text.slice(parts.start)], [types, statement], text);
  }
});

test("the parts of EXECUTE", async (t) => {
  for (const [text, before, given] of [
    ["EXECUTE p", "", []],
    ["execute execute (f(1, 2), ARRAY[1, 2], ',' -- ,\n)", "", ["f(1, 2)", "ARRAY[1, 2]", "','"]],
    ["explain (execute, costs off) execute p ($$)$$)", "explain (execute, costs off) ", ["$$)$$"]],
  ] as const) {
    t.same([beforeExecute(text), argumentsOfExecute(text)], [before, given], text);
  }
});
