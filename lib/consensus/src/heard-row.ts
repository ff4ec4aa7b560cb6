/**
 * The rule above all rows about the leader: an orchestrator that doesn't hear a leader itself leaves it alone while a
 * quorum hears it. What the rows conclude then comes from an old report or from none, and the followers know better.
 */

import type { Decision, Facts, Row } from "./detector-types.ts";
import {
  hasSaidItsTermIsOver,
  type LeaderFact,
  leaderCouldComplete,
  type Observation,
} from "./observation.ts";
import { cohortIds } from "./ruleset.ts";
import { mayHear } from "./silence.ts";

export const leaderHeard: Omit<Row, "look"> = {
  name: "leader_heard",
  situation:
    "this orchestrator doesn't hear the sidecar of the newest leader, but enough followers for its rule hear its Postgres. This overrules every row above",
  decision: "nothing",
  patience: "",
};

type Followed = Pick<LeaderFact, "id" | "term">;

/** The newest leader that a node in reach follows. This orchestrator may never have heard of it. */
function newestFollowed({ nodes }: Observation): Followed | null {
  const followed: Followed[] = [];
  for (const { link, view } of nodes.values()) {
    if (link === "connected" && view?.state === "follower" && view.leader !== null) {
      followed.push({ id: view.leader, term: view.term });
    }
  }
  return followed.sort((a, b) => b.term - a.term)[0] ?? null;
}

/** Returns the followers that show that a quorum hears this leader, or none. */
function witnessesOf(facts: Facts, followed: Followed): string[] {
  const { nodes, rulesets } = facts.observation;
  const hearing = [...mayHear(facts, followed)].filter(
    (id) => (nodes.get(id)?.view?.promisedTerm ?? 0) <= followed.term,
  );
  // A follower's data counts as fresh only up to the last time at which a quorum has confirmed its leader.
  const isConfirmed = hearing.some(
    (id) => (nodes.get(id)?.view?.stalenessMs ?? Number.POSITIVE_INFINITY) <= 2 * facts.options.silentMs,
  );
  // A candidate is heard and confirmed before it leads, and may never get that far.
  const { leader } = facts;
  const hasLed =
    (leader?.term === followed.term && leader.standing === "leads") ||
    [...nodes.values()].some(({ view }) => view?.ledTerm === followed.term);
  if (!hasLed) {
    return [];
  }
  // Nodes out of reach may be dead, so they count only if the leader has lately had a quorum.
  const unseen = rulesets.flatMap(cohortIds).filter((id) => {
    const node = nodes.get(id);
    return isConfirmed && node?.link !== "connected" && (node?.view?.promisedTerm ?? 0) <= followed.term;
  });
  const rules = rulesets.flatMap(({ leaders }) => leaders.get(followed.id) ?? []);
  return leaderCouldComplete(rules, followed.id, new Set([...hearing, ...unseen])) ? hearing : [];
}

/** Returns what replaces the decision of the rows, or null if that decision holds. */
export function whileHeard(facts: Facts, decided: Decision): Decision | null {
  const { observation, leader } = facts;
  const followed = newestFollowed(observation);
  if (followed === null || followed.term < (leader?.term ?? 0)) {
    return null;
  }
  const own = observation.nodes.get(followed.id);
  if (own?.link === "connected") {
    return null;
  }
  const isKnownAsWell = decided.row === "leader_well" && leader?.term === followed.term;
  if (isKnownAsWell || (own?.view && hasSaidItsTermIsOver(own.view, followed.term))) {
    return null;
  }
  const witnesses = witnessesOf(facts, followed);
  const reason = `the sidecar of ${followed.id} doesn't answer, but ${followed.id} leads term ${followed.term}, and is heard by ${witnesses.join(", ")}`;
  return witnesses.length === 0 ? null : { kind: "nothing", row: leaderHeard.name, reason };
}
