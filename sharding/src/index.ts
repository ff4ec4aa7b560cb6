/** What shells may use. */

export {
  type BranchState,
  beginCommit,
  type Commit,
  type CommitEffect,
  type CommitEvent,
  type CommitStep,
  type Order,
  stepCommit,
} from "./commit.ts";
export { hashSql, type KeyHash, type KeyType } from "./key-hash.ts";
export type { Parameter } from "./key-values.ts";
export { evenRanges, type Group, type Relation, type ShardMap, type ShardName, shardOf } from "./map.ts";
export type { Setting } from "./planner/needs.ts";
export { planStatement } from "./planner/plan.ts";
export { describePlan, type ShardPlan } from "./plans.ts";
export { errorOf, type Refusal } from "./refusals.ts";
export {
  type Decisions,
  type InDoubt,
  mayDecide,
  nameOf,
  parseName,
  type Question,
  questionFor,
  settleAfterMs,
  type Verdict,
  verdictOf,
} from "./resolve.ts";
export { type Route, route } from "./route.ts";
