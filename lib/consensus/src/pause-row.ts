/**
 * While automatic failover is paused, the leadership stays where it is. A leader whose term has ended is elected again
 * when it is back: otherwise a restart, or a wake, would need an operator.
 */

import type { Decision, Facts, Row, RowName } from "./detector-types.ts";
import { pauseLeftMs } from "./leadership.ts";
import { canBeRecruited, isLost, toldIn } from "./observation.ts";
import type { NodeId } from "./types.ts";

export const failoverPaused: Omit<Row, "look"> = {
  name: "failover_paused",
  situation:
    "another leader is needed, but an operator has paused automatic failover. Only the node that led last is elected again, if its term has ended",
  decision: "wait",
  patience: "until the pause ends",
};

const termHasEnded: ReadonlySet<RowName> = new Set([
  "leader_establishing",
  "leader_postgres_down",
  "leader_revoked",
  "no_leader",
]);

/** A node that was away may not know that it has had a successor. Other nodes do. */
function lastLeader({ observation, leader }: Facts): NodeId | null {
  const { nodes, rulesets } = observation;
  return leader !== null &&
    canBeRecruited(leader.observed) &&
    !isLost(leader.view, rulesets, leader.id) &&
    rulesets.every(({ leaders }) => leaders.has(leader.id)) &&
    [...nodes.values()].every(({ view }) => view === null || view.term <= leader.term)
    ? leader.id
    : null;
}

/** What becomes of a leader change that the table asks for. */
export function underPause(facts: Facts, change: Decision & { readonly kind: "changeLeader" }): Decision {
  const { observation } = facts;
  const leftMs = pauseLeftMs(toldIn(observation));
  if (leftMs === 0) {
    return change;
  }
  const { row, reason } = change;
  const same = termHasEnded.has(row) ? lastLeader(facts) : null;
  return same === null
    ? {
        kind: "waitUntil",
        row: failoverPaused.name,
        atMs: observation.nowMs + leftMs,
        reason: `${reason}; but automatic failover is paused`,
      }
    : {
        kind: "changeLeader",
        row,
        candidate: same,
        reason: `${reason}; automatic failover is paused, so only ${same} may lead again`,
      };
}
