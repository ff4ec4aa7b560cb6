/** Pure: what `quorate explain` adds to the decision about the leader while no node leads. */
import { type Decision, leaderOf, type Observation, whyNoLeader } from "@quorate/consensus";

/** `failure` says why this orchestrator's attempt in `endedTerm` failed. */
export function withReasons(
  decisions: readonly Decision[],
  observation: Observation,
  failure: string,
): readonly Decision[] {
  const [first, ...others] = decisions;
  const leader = leaderOf(observation);
  if (first === undefined || first.kind === "nothing" || leader?.standing === "leads") {
    return decisions;
  }
  const { nodes, endedTerm } = observation;
  const inReach = [...nodes.values()].flatMap(({ id, link, view }) =>
    link === "connected" && view !== null ? [{ ...view, id }] : [],
  );
  const failed =
    endedTerm !== undefined && endedTerm > (leader?.term ?? 0)
      ? [`term ${endedTerm} failed: ${failure}`]
      : [];
  return [{ ...first, reason: [first.reason, ...failed, ...whyNoLeader(inReach)].join("; ") }, ...others];
}
