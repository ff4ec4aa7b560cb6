/** What a node decides during a major upgrade in place (docs/decisions/0023). Pure. */
import type { NodeStatus } from "@quorate/proto";
import type { InPlacePhase, InPlacePlan } from "@quorate/proto/in-place.ts";

/** The command speaks every few seconds. */
export const mostSilenceMs = 20_000;

/** While this is true, the node starts no Postgres, and refuses coordinators. */
export const holds = (phase: InPlacePhase | undefined): boolean =>
  phase === "held" || phase === "ready" || phase === "decided";

/**
 * What a node does without being asked. One that isn't ready may give up, because nothing can be decided without it.
 * One that is ready must hear the outcome. `peers`: null for one that doesn't answer, or has lost its disk.
 */
export function ownStep(
  phase: InPlacePhase,
  silentMs: number,
  peers: readonly (InPlacePhase | null)[],
): "switch" | "giveUp" | undefined {
  if (phase === "held") {
    return silentMs > mostSilenceMs ? "giveUp" : undefined;
  }
  if (phase !== "ready") {
    return phase === "decided" ? "switch" : undefined;
  }
  if (peers.includes("decided") || peers.includes("done")) {
    return "switch";
  }
  return peers.includes("givenUp") ? "giveUp" : undefined;
}

/** I2: the source has all that was committed only if no node knows a later term, and no node has joined. */
export function whatHasChanged(
  { term, rulesetVersion }: Pick<InPlacePlan, "term" | "rulesetVersion">,
  { node, promisedTerm, ruleset, pending }: Pick<NodeStatus, "node" | "promisedTerm" | "ruleset" | "pending">,
): string | undefined {
  if (promisedTerm !== term) {
    return `the leader has changed: ${node} obeys term ${promisedTerm}, not ${term}`;
  }
  return pending !== null || ruleset?.version !== rulesetVersion
    ? `the rules are changing on ${node}`
    : undefined;
}
