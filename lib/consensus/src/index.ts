/** What shells may use of the core: pure values and functions. No I/O, no clock, no randomness. */

export {
  type Ability,
  type Check,
  type Checked,
  describeCheck,
  failedChecks,
  isChecked,
  needsRestart,
  sessionsCheck,
  whyNoSessions,
  whyUnable,
} from "./checks.ts";
export {
  type CohortChangeOptions,
  type CohortGoal,
  type CohortStep,
  goalOfIntent,
  goalOfRepair,
  nextCohortStep,
  withLife,
} from "./cohort-change.ts";
export { type DryRun, dryRunCohortChange } from "./cohort-dry-run.ts";
export { initialCoordinator, stepCoordinator } from "./coordinator.ts";
export {
  type Call,
  type CallResult,
  type ChangeRequest,
  type CoordinatorEffect,
  type CoordinatorEvent,
  type CoordinatorOptions,
  type CoordinatorState,
  defaultCoordinatorOptions,
  type Outcome,
} from "./coordinator-types.ts";
export { detect } from "./detector.ts";
export {
  type Decision,
  type DetectorOptions,
  type DetectorState,
  defaultDetectorOptions,
  initialDetector,
  type RowName,
} from "./detector-types.ts";
export {
  type Era,
  isChosen,
  isLeftBehind,
  isSameEra,
  nextEra,
  outranks,
  settledRuleset,
  withinEra,
} from "./era.ts";
export { type EraPlan, planEra, proposeEra, type Remnant } from "./era-plan.ts";
export { eraOf, isOfLaterEra } from "./era-terms.ts";
export { explainRuleset, formatExplanation, marginOf } from "./explain.ts";
export { failureTable } from "./failure-rows.ts";
export { backlogOf } from "./fitness.ts";
export {
  afterFailedDrain,
  defaultReadinessOptions,
  describeTransactions,
  type HandOverFacts,
  harmlessWalBytes,
  initialReadiness,
  megabytes,
  type ReadinessOptions,
  stepReadiness,
} from "./hand-over-readiness.ts";
export { initialReturn, preferredTo, type ReturnState, settledAfterMs, stepReturn } from "./leader-return.ts";
export {
  type Leadership,
  newestLeadership,
  type Pause,
  pauseLeftMs,
  type ReplayDelays,
  replayDelayOf,
} from "./leadership.ts";
export { leaseLeftMs } from "./lease.ts";
export { whyNoLeader } from "./no-leader.ts";
export {
  attachRequestId,
  initialNode,
  isOwnRequest,
  type Stored,
  stepNode,
} from "./node.ts";
export { type ControlFor, controlProblem } from "./node-control.ts";
export { bootstrapProblem, refusalToTell } from "./node-refusals.ts";
export { type BadPage, type Delays, type ExtensionState, hasBadPages, type Pages } from "./node-status.ts";
export type {
  ControlCommand,
  ControlResult,
  FenceReport,
  Following,
  NodeAnswer,
  NodeEffect,
  NodeEvent,
  NodeRequest,
  NodeState,
  Promised,
  RulesetText,
} from "./node-types.ts";
export {
  changeProblem,
  claimOf,
  highestTerm,
  isLost,
  type Link,
  leaderOf,
  type NodeView,
  type Observation,
  type Observed,
  preferenceIn,
  rulesetsInForce,
  seenBefore,
  successors,
  toldIn,
} from "./observation.ts";
export { describeBadPage, hasReplacedOldData } from "./page-rows.ts";
export {
  beginPlannedChange,
  defaultPlannedChangeOptions,
  type PlannedChangeEffect,
  type PlannedChangeEvent,
  type PlannedChangeRequest,
  type PlannedChangeState,
  type PlannedChangeStep,
  stepPlannedChange,
} from "./planned-change.ts";
export {
  builtInPolicies,
  type CompiledPolicy,
  compilePolicy,
  findPolicy,
  type Policy,
  type PolicyOptions,
  policyFromModule,
} from "./policy.ts";
export { progressOf } from "./progress.ts";
export { rankOf } from "./rank.ts";
export { explainShortage, judge, type RecordedRuleset, type Report, reportFrom } from "./recruitment.ts";
export { formatStandby, regionsOf, type Standby, standbyIn, standbyOf, standbyPolicy } from "./regions.ts";
export {
  atLeast,
  canBlock,
  canFulfil,
  commitLsn,
  formatRule,
  type NodeSet,
  node,
  parseRule,
  type Rule,
  ruleNodes,
  sayRule,
} from "./rule.ts";
export {
  type CohortNode,
  cohortIds,
  distinctRulesets,
  formatRuleset,
  isIncarnation,
  type Json,
  memberOf,
  parseRuleset,
  type Ruleset,
  ruleFor,
} from "./ruleset.ts";
export { planRulesetChange } from "./ruleset-change.ts";
export { type SleepMark, sleepOf, suspendProblem, woken } from "./sleep.ts";
export {
  describeSlotLoss,
  isOfWorkflow,
  lostSlots,
  type SlotLoss,
  type SlotOfLeader,
  type SlotReport,
  slotsInStatus,
} from "./slot-loss.ts";
export { whyNotStopped } from "./spare.ts";
export { strainMs, strainOf } from "./strain.ts";
export {
  type CoordinatorId,
  comparePositions,
  coordinatorId,
  formatLsn,
  formatPosition,
  isNodeId,
  type Lsn,
  lsn,
  type NodeId,
  nodeId,
  noLsn,
  noTerm,
  type Position,
  parseLsn,
  type Term,
  term,
} from "./types.ts";
