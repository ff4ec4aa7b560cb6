/** What `quorate shard replay` and the tests' judge may use. */
export * from "./answers.ts";
export { Coverage, type EmptyStatement } from "./coverage.ts";
export { type Case, type SlowStatement, Tally } from "./findings.ts";
export { DrawnIds, type IdColumn } from "./ids.ts";
export { judgeAnswers, type Verdict, verdictOfRows, wayAfter } from "./judge.ts";
export { formatOf, LogReader } from "./log.ts";
export {
  type Cells,
  type CopyName,
  copyNames,
  type Leeway,
  RowComparison,
  uncomparedReason,
} from "./rows.ts";
export { ScriptReader } from "./script.ts";
export { changesOnlySession, type Entry, gaps, type Step, type WorkloadReader, whyLeftOut } from "./steps.ts";
