/**
 * The failure table while nodes are suspended. Only a leader begins a suspension, with itself. Any orchestrator then
 * completes it, or ends it for all nodes. Whatever is in doubt ends it: the other rows work only on running nodes.
 */
import type { Decision, Row } from "./detector-types.ts";
import {
  changeProblem,
  highestTerm,
  isLost,
  type NodeView,
  type Observation,
  recruitable,
} from "./observation.ts";
import type { NodeId } from "./types.ts";

export const sleepRows: readonly Omit<Row, "look">[] = [
  {
    name: "cluster_suspended",
    situation: "a node is suspended in the newest term, and no node gives a reason to wake",
    decision: "nothing",
    patience: "",
  },
  {
    name: "cluster_waking",
    situation: "a leader can be elected as soon as the suspended nodes have started",
    decision: "nothing",
    patience: "",
  },
  {
    name: "node_still_awake",
    situation: "the cluster is suspended and its leader has stopped, but this node runs",
    decision: "repair: suspend",
    patience: "none",
  },
  {
    name: "node_still_suspended",
    situation:
      "this node is suspended, but a node was woken, leads, has promised another term, has lost its data, or can't start",
    decision: "repair: wake",
    patience: "none",
  },
];

type Heard = NodeView & { readonly id: NodeId };

function heardIn({ nodes }: Observation): Heard[] {
  return [...nodes.values()].flatMap(({ id, link, view }) =>
    link === "connected" && view !== null && !view.operatorStopped ? [{ ...view, id }] : [],
  );
}

function whyWake(observation: Observation, node: Heard): string | null {
  const { id, sleep, state, postgres, promisedTerm } = node;
  if (sleep === "waking") {
    return `${id} was woken`;
  }
  if (postgres === "failed" || postgres === "absent" || isLost(node, observation.rulesets, id)) {
    return `${id} needs a repair`;
  }
  if (promisedTerm !== highestTerm(observation)) {
    return `${id} has missed a term`;
  }
  return sleep !== "suspended" && state === "leader" ? `${id} leads` : null;
}

export type SleepVerdict = {
  /** In place of the other rows. Null: they decide. */
  readonly suspended: Decision | null;
  readonly repairs: readonly Decision[];
};

export function aboutSleep(observation: Observation): SleepVerdict {
  const isAwake = [...observation.nodes.values()].every(({ view }) => view?.sleep !== "suspended");
  const heard = isAwake ? [] : heardIn(observation);
  const sleepers = heard.filter(({ sleep }) => sleep === "suspended");
  if (sleepers.length === 0) {
    return { suspended: null, repairs: [] };
  }
  const tell = (nodes: readonly Heard[], action: "suspend" | "wake", reason: string): Decision[] => {
    const row = action === "wake" ? "node_still_suspended" : "node_still_awake";
    return nodes
      .filter(({ id }) => !observation.busy.has(id))
      .map(({ id }) => ({ kind: "repair", row, node: id, action, leader: id, member: false, reason }));
  };
  const [why] = heard.flatMap((node) => whyWake(observation, node) ?? []);
  if (why !== undefined) {
    return { suspended: null, repairs: tell(sleepers, "wake", why) };
  }
  const reason = `the cluster was suspended in term ${highestTerm(observation)}`;
  // The leader's last checkpoint needs its followers.
  const hasStopped = sleepers.some(({ postgres }) => postgres === "stopped");
  const running = heard.filter(({ sleep }) => sleep !== "suspended");
  return {
    suspended: { kind: "nothing", row: "cluster_suspended", reason },
    repairs: hasStopped ? tell(running, "suspend", reason) : [],
  };
}

/** Too few nodes run for a leader change. That is no alarm if the missing ones are about to start. */
export function whileWaking(observation: Observation): Decision | null {
  const coming = heardIn(observation)
    .filter(
      ({ sleep, postgres }) => sleep !== undefined && (postgres === "stopped" || postgres === "stopping"),
    )
    .map(({ id }) => id);
  return changeProblem(observation.rulesets, new Set([...recruitable(observation), ...coming])) === null
    ? { kind: "nothing", row: "cluster_waking", reason: `waiting for Postgres of ${coming.join(", ")}` }
    : null;
}
