/** What `@quorate/consensus/silence.ts` exported in earlier releases. */
import { hearingLeader, leaderCouldComplete, type Observation } from "../observation.ts";

export * from "../silence.ts";

/** A quorum hears a leader whose sidecar has never answered. The failure table uses heard-row.ts instead. */
export function unheardNodeLeads(observation: Observation, silentMs: number): boolean {
  return [...observation.nodes.values()].some(({ view }) => {
    if (!view?.leader || observation.nodes.get(view.leader)?.view) {
      return false;
    }
    const { leader: id, term } = view;
    const hearing = hearingLeader(observation, { id, term }, silentMs);
    const rules = observation.rulesets.flatMap(({ leaders }) => leaders.get(id) ?? []);
    return hearing.size > 0 && leaderCouldComplete(rules, id, hearing);
  });
}
