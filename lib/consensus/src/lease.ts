/**
 * Read leases, as a coordinator must respect them. A leader may answer reads by itself while a quorum of its rule has
 * confirmed a heartbeat that was sent within the lease, on its own monotonic clock. A coordinator that revokes it
 * without recruiting it has recruited a node of every such quorum, so the lease can't be extended. Once the lease has
 * passed, on any clock whose rate is right within the margin, no node answers reads under an older term.
 */

import type { Attempt, Plan } from "./coordinator-types.ts";
import { countsUnder, eligibleLeaders, type Ruleset } from "./ruleset.ts";
import type { NodeId, Position } from "./types.ts";

/** Both clocks together may be wrong by this share. */
export const leaseDriftMargin = 0.1;

/**
 * How much longer a leader may answer reads because of what a recruited node has confirmed. That node confirms
 * nothing any more. Its last confirmed heartbeat was sent no later than it last heard a leader, which was
 * `heardAgeMs` ago on its own monotonic clock (null: unknown, for example after a new connection). So an isolated
 * leader has used up its lease before anybody notices. The coordinator adds the margin.
 */
export function leaseLeftMs(leaseMs: number, heardAgeMs: number | null): number {
  return heardAgeMs === null
    ? leaseMs
    : Math.max(0, Math.ceil(leaseMs - heardAgeMs / (1 + leaseDriftMargin)));
}

/** The nodes that may hold a lease now, as far as is known. */
function possibleHolders(
  rulesets: readonly Ruleset[],
  newest: Position,
  attempt: Attempt,
): readonly NodeId[] {
  const { leader } = attempt.request;
  // The coordinator that began a term had waited for the earlier leases. So if a claim is as new as the log, it is
  // the only one.
  if (leader !== undefined && leader.term >= newest.term) {
    return leader.ended === true ? [] : [leader.node];
  }
  return [...new Set(rulesets.flatMap(eligibleLeaders))];
}

/**
 * The time from a valid recruitment until the candidate may be told to lead. 0 as soon as every node that may hold a
 * lease has left its term, even if it was recruited too late to be counted.
 */
export function leaseWaitMs(plan: Pick<Plan, "rulesets" | "target">, attempt: Attempt): number {
  const holders = possibleHolders(plan.rulesets, plan.target, attempt);
  const { reports, left } = attempt;
  // Another machine of that name may answer, while the one that leads is out of reach.
  const hasLeft = (id: NodeId): boolean =>
    left.has(id) && plan.rulesets.every((ruleset) => countsUnder(ruleset, id, left.get(id)));
  // The rulesets of an era don't name the leader before it.
  if (holders.every(hasLeft) && attempt.request.era === undefined) {
    return 0;
  }
  const reported = Math.max(0, ...[...reports.values()].map(({ leaseMs = 0 }) => leaseMs));
  return Math.max(attempt.request.leaseWaitMs ?? 0, Math.ceil(reported * (1 + leaseDriftMargin)));
}
