/** What `quorate shard replay` and the tests' judge may use. */
export * from "./answers.ts";
export { type Case, type SlowStatement, Tally } from "./findings.ts";
export { DrawnIds, type SequenceStep } from "./ids.ts";
export { judgeAnswers, type Verdict, verdictOfRows, wayAfter } from "./judge.ts";
export { formatOf, LogReader } from "./log.ts";
export { type Cells, type CopyName, copyNames, type Leeway, RowComparison } from "./rows.ts";
export { ScriptReader } from "./script.ts";
export { type Entry, type Step, type WorkloadReader, whyLeftOut } from "./steps.ts";
