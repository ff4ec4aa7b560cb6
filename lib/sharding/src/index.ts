/** What shells may use. */

export {
  type BranchState,
  beginCommit,
  type CommitEvent,
  type CommitStep,
  type Order,
  stepCommit,
} from "./commit.ts";
export { circumstancesSql, type Doubt, doubtsSql, hashesSql } from "./copy/doubts.ts";
export { type CopyFiller, copyFiller, type Filling } from "./copy/filler.ts";
export { CopyJoiner } from "./copy/joiner.ts";
export { type DataError, RowSplitter, type Split } from "./copy/splitter.ts";
export { explainedByShards, explainRows } from "./explain.ts";
export { hashSql, type KeyHash, type KeyType } from "./key-hash.ts";
export { hashOfText, type Parameter } from "./key-values.ts";
export {
  evenRanges,
  type Group,
  referenceLockSql,
  type ShardedTable,
  type ShardMap,
  type ShardName,
  shardOf,
  shardsOf,
} from "./map.ts";
export { type LoadedMap, mapFromJson } from "./map-json.ts";
export { keyReader, type NamedKey, namedKeyOf } from "./named-key.ts";
export { parentsSql, parentType, textsSql } from "./parents.ts";
export { keyOfCopy } from "./planner/commands.ts";
export type { Setting } from "./planner/needs.ts";
export { planStatement } from "./planner/plan.ts";
export { type ById, describePlan, type Parts, type ShardPlan, type Tried } from "./plans.ts";
export { policiesMayRoute, securedTables, withPinned, withPolicyKey } from "./policies.ts";
export {
  type Bounds,
  type Finding,
  type HashSpan,
  type ProbeAnswer,
  readProbeAnswer,
  readSpan,
  textOfFinding,
  verdictOfProbe,
} from "./probe.ts";
export { type QuickPlan, quickPlan, quickRoute, Spans } from "./quick-route.ts";
export { type ClientError, errorOf, type Refusal, type RefusedPlan } from "./refusals.ts";
export {
  type InDoubt,
  mayDecide,
  nameOf,
  parseName,
  questionFor,
  settleAfterMs,
  stampSuffix,
  verdictOf,
} from "./resolve.ts";
export { type Gathering, type Route, route, rowHashOf, rowOf } from "./route.ts";
export { type Cells, ComputedInsert, type Values } from "./texts/computed.ts";
export { constantsOf } from "./texts/constants.ts";
export { type Deal, dealRows, inOrderOfValues } from "./texts/deal.ts";
export { type Insert, prepareInsert } from "./texts/insert.ts";
export { type PartRows, splitWith, temporaryQuery, type WithQuery, withRows } from "./texts/parts.ts";
export { passwordOf, withVerifier } from "./texts/passwords.ts";
export { argumentsOfExecute, beforeExecute, partsOfPrepare } from "./texts/prepared.ts";
export { sharesOf } from "./texts/runs.ts";
export { type Statement, splitStatements } from "./texts/statements.ts";
export { fills, outlineOf, type Template, templateOf } from "./texts/template.ts";
export { type Conflict, type UpsertSearch, upsertOf } from "./texts/upserts.ts";
export { deadlockVictims, type Wait } from "./waits.ts";
