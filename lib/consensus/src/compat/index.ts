/** What `@quorate/consensus` exported in the first release. */
export {
  bridgeRuleset,
  type CohortRefusalCode,
  defaultCohortChangeOptions,
  refused,
} from "../cohort-change.ts";
export { isStale } from "../coordinator.ts";
export type {
  Attempt,
  CallBase,
  CallMethod,
  CoordinatorStep,
  Phase,
  Plan,
  Refusal,
  TimerName,
} from "../coordinator-types.ts";
export { backoffMs, describe, recruitTimeoutMs } from "../coordinator-words.ts";
export type { DetectorStep } from "../detector.ts";
export type { Facts, Finding, LeaderRow, RepairAction, Row } from "../detector-types.ts";
export type { LeaderExplanation, RulesetExplanation, Tolerance, ZoneExplanation } from "../explain.ts";
export { failureTableDiagram, failureTableMarkdown } from "../failure-table-text.ts";
export { leaderRows } from "../leader-rows.ts";
export { leaseDriftMargin, leaseWaitMs } from "../lease.ts";
export { refusalFor } from "../node-refusals.ts";
export {
  extensionStates,
  type Follower,
  type PostgresState,
  postgresStates,
  type Receiver,
} from "../node-status.ts";
export type { FenceReport, NodeRefusal, NodeRefusalCode, NodeStep, Operation, Stage } from "../node-types.ts";
export {
  canBeRecruited,
  diskHangs,
  diskHangsAfterMs,
  frozenAfterMs,
  hearingLeader,
  isFrozen,
  isMember,
  type LeaderClaim,
  type LeaderFact,
  leaderCouldComplete,
  recruitable,
} from "../observation.ts";
export type { PlannedChangeOptions } from "../planned-change.ts";
export { type CompileRequest, PolicyError, type PolicyLeaders, type PolicyRefusal } from "../policy.ts";
export {
  type CandidateShortage,
  type CandidateWish,
  countedUnder,
  countingRulesets,
  furtherNodes,
  type JudgeInput,
  mostAdvanced,
  type RankOrder,
  type Reports,
  rankCandidates,
  rulesetsOf,
  type Shortage,
  type Verdict,
} from "../recruitment.ts";
export {
  all,
  any,
  checkRule,
  maxRuleDepth,
  maxRuleSize,
  type ParsedRule,
  type RuleRefusalReason,
} from "../rule.ts";
export {
  allNodes,
  type CheckedRuleset,
  checkRuleset,
  countsUnder,
  eligibleLeaders,
  type Intent,
  maxRulesetTextBytes,
  type Property,
  type RulesetRefusal,
  type RulesetRefusalCode,
  rulesetFormat,
  sameRuleset,
} from "../ruleset.ts";
export {
  type RulesetChangeInput,
  type RulesetChangePlan,
  type RulesetChangeRefusalCode,
  replacedNodes,
} from "../ruleset-change.ts";
export {
  assert,
  assertNever,
  compareIds,
  comparePositions,
  maxTerm,
  noPosition,
  parsePosition,
} from "../types.ts";
