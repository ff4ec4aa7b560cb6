/** What `@quorate/sim` exported in the first release. */
export { Checker, type Disks, InvariantViolation } from "../checker.ts";
export {
  type Body,
  countUpTo,
  forkOf,
  formatLog,
  historyOf,
  type LogRecord,
  lastLsn,
  lastTerm,
  type Span,
} from "../log.ts";
export { type PlanOptions, planOf, siegeSeeds } from "../plans.ts";
export { formatPlan, runPlan, runSeed, shrink } from "../run.ts";
export { type Action, orchestratorNames, type Step, type WorldPlan } from "../script.ts";
export { type RunResult, World } from "../world.ts";
