/** A suspended cluster has no leader, and needs no repair for that. The operator wakes it only if there is work. */
import { withDone } from "../roster.ts";
import { type Facts, isWait, type Steps } from "./facts.ts";

/** What the operator would see if it woke the suspended shards. */
export function asIfAwake(facts: Facts): Facts {
  const nodes = [...facts.nodes].map(
    ([id, node]) => [id, node.state === "suspended" ? { ...node, state: "working" as const } : node] as const,
  );
  return { ...facts, nodes: new Map(nodes), leaders: new Map([...facts.leaders, ...(facts.sleepers ?? [])]) };
}

/** The steps were decided without a real leader, so none of them is taken before the cluster has one. */
export function* wakingFor(steps: Steps): Steps {
  const all = [...steps];
  const work = all.find((step) => !isWait(step));
  if (work !== undefined) {
    yield {
      reason: "Waking",
      text: `Waking the cluster for this step: ${work.text}`,
      action: { kind: "wake" },
    };
  }
  yield* all.filter(isWait);
}

/** Once for each change of the spec. So without the field, the command line can set the time. */
export function* idleTime({ roster: { spec, done } }: Facts): Steps {
  const { suspendAfterSeconds: after = 0 } = spec;
  if (String(after) !== (done["idle time"] ?? "0")) {
    yield {
      reason: "IdleTime",
      text:
        after === 0
          ? "Keeping the cluster awake"
          : `Letting the cluster suspend itself after ${after} s without use`,
      action: { kind: "operation", name: "cluster suspend", input: { after } },
      note: (roster) => withDone(roster, "idle time", String(after)),
    };
  }
}
