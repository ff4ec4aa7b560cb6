/** For tests of the failure table: observations of three nodes, and what is decided about them. */
import type { RowName } from "../src/detector-types.ts";
import {
  compilePolicy,
  type Decision,
  type DetectorState,
  defaultDetectorOptions,
  detect,
  findPolicy,
  initialDetector,
  type Link,
  type NodeId,
  type NodeView,
  nodeId,
  type Observation,
  type Observed,
  type Policy,
  type Ruleset,
  term,
} from "../src/index.ts";

export const ids = ["n1", "n2", "n3"].map(nodeId);
export const now = 100_000;
export const options = defaultDetectorOptions;

export function majority(cohort: readonly NodeId[] = ids): Ruleset {
  const nodes = cohort.map((id) => ({ id, zone: id, region: "" }));
  const compiled = compilePolicy({ policy: findPolicy("majority") as Policy, nodes, version: 1 });
  if (!compiled.ok) {
    throw new Error("no majority");
  }
  return compiled.ruleset;
}

export const base: NodeView = {
  postgres: "running",
  state: "follower",
  term: term(7),
  promisedTerm: term(7),
  inRecovery: true,
  leader: nodeId("n1"),
  receiver: { state: "streaming", timeline: term(7), lastMessageAgeMs: 10 },
  followers: [],
  ruleset: null,
  ledTerm: 7,
  wasLeader: false,
  operatorStopped: false,
};
export const leads: Partial<NodeView> = {
  state: "leader",
  inRecovery: false,
  receiver: null,
  followers: ["n2", "n3"].map((id) => ({ node: nodeId(id), member: true, timeline: term(7), replyAgeMs: 5 })),
};
export const broken: Partial<NodeView> = {
  receiver: { state: "connecting", timeline: term(7), lastMessageAgeMs: 5_000 },
};
export const crashed: Partial<NodeView> = { postgres: "crashed", state: "", receiver: null, wasLeader: true };

export type Case = {
  readonly view?: Partial<NodeView>;
  readonly link?: Link;
  readonly sinceMs?: number;
  readonly viewAtMs?: number;
  readonly heardAtMs?: number;
  readonly promiseRoseAtMs?: number;
};

export function observation(
  cases: Readonly<Record<string, Case>>,
  more: Partial<Observation> = {},
): Observation {
  const nodes = new Map<NodeId, Observed>();
  for (const [name, given] of Object.entries(cases)) {
    const id = nodeId(name);
    nodes.set(id, {
      id,
      link: given.link ?? "connected",
      linkSinceMs: given.sinceMs ?? now - 50_000,
      view: { ...base, ...given.view },
      viewAtMs: given.viewAtMs ?? now - 10,
      heardAtMs: given.heardAtMs,
      promiseRoseAtMs: given.promiseRoseAtMs ?? now - 60_000,
    });
  }
  return { nowMs: now, nodes, rulesets: [majority()], rank: 0, busy: new Set(), ...more };
}

export const seenRows = new Set<RowName>();

export function decide(given: Observation, state: DetectorState = initialDetector): readonly Decision[] {
  const { decisions } = detect(state, given);
  for (const decision of decisions) {
    seenRows.add(decision.row);
  }
  return decisions;
}

export function brief(decisions: readonly Decision[]): string[] {
  return decisions.map((decision) => {
    switch (decision.kind) {
      case "repair":
        return `${decision.row} ${decision.action} ${decision.node}`;
      case "waitUntil":
        return `${decision.row} wait ${decision.atMs - now}`;
      case "nothing":
      case "changeLeader":
        return `${decision.row} ${decision.kind}`;
      default:
        return decision satisfies never;
    }
  });
}

/** The same observation again and again, as time passes; returns when the leader was changed. */
export function changedAfterMs(given: Observation, limitMs: number): number | null {
  let state = initialDetector;
  for (let passedMs = 0; passedMs <= limitMs; passedMs += 50) {
    const nodes = new Map<NodeId, Observed>();
    for (const [id, observed] of given.nodes) {
      const aging = observed.link === "connected" ? passedMs : 0;
      nodes.set(id, { ...observed, viewAtMs: observed.viewAtMs + aging });
    }
    const step = detect(state, { ...given, nodes, nowMs: given.nowMs + passedMs });
    state = step.state;
    if (step.decisions[0]?.kind === "changeLeader") {
      seenRows.add(step.decisions[0].row);
      return passedMs;
    }
  }
  return null;
}
