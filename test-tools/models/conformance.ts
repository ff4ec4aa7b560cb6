/** Asks Spin whether protocol.pml allows a recorded run of a cluster whose quorum is a majority. */
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { timeoutMs, withVerifier } from "./spin.ts";
import { type Step, stepKinds, stepsOf } from "./steps.ts";
import { describeEvent, type Event, missingIn } from "./trace.ts";

const maxNodes = 5;

/** Undefined if `conform` can check the runs of such a cluster here. */
export async function whyNotCheckable(nodes: number, policy: string): Promise<string | undefined> {
  if (nodes > maxNodes || policy !== "majority") {
    return `the check knows only the policy "majority", with at most ${maxNodes} nodes`;
  }
  return run("spin", ["-V"]).then(
    () => undefined,
    () => "the program spin is not installed",
  );
}

export type Conformance = {
  /** How many of the run's events of each kind were checked. */
  readonly events: Readonly<Record<string, number>>;
  /** The first event that the model doesn't allow, and why, or what the trace lacks. Null if all is well. */
  readonly refused: string | null;
  /** The starts of nodes that had lost WAL through a fault that the model doesn't have. */
  readonly outside: readonly string[];
};

/** By the names of the assertions in conformance.pml. */
const reasons: Readonly<Record<string, string>> = {
  no_write: "the leader may not write that WAL",
  no_late_write: "the node has not led the term of that WAL",
  no_flush: "the node has no such WAL to flush",
  no_receive: "the node may not get that WAL from the leader of its term",
  no_fetch: "the node follows no leader that has that WAL, and may not fetch it as a candidate",
  no_promise: "the node may not make that promise",
  no_election: "the node may not be elected with these votes and this log",
  no_acknowledgement: "the node doesn't obey that leader",
  not_flushed: "the node has not flushed that WAL",
  not_committed: "that WAL is not committed on this node",
  other_log: "the node's flushed WAL ends elsewhere",
};

function verdictOf(steps: readonly Step[], output: string, missing: readonly string[]): Conformance {
  const taken = Number(/^last step: (\d+)/m.exec(output)?.[1]);
  const violated = /^pan:\d+: assertion violated (\w+) \(at/m.exec(output)?.[1];
  const last = steps[taken - 1];
  const isAllowed = /^all steps taken/m.test(output) && taken === steps.length && violated === undefined;
  if (!isAllowed && (violated === undefined || last === undefined)) {
    throw new Error(`Spin has not followed the run to its end:\n${output}`);
  }
  const checked = steps.slice(0, taken);
  const byKind = Map.groupBy(new Set(checked.map(({ event }) => event)), ({ kind }) => kind);
  const incomplete =
    missing.length === 0 ? null : `the trace is incomplete: it has ${missing.join(", and ")}`;
  return {
    events: Object.fromEntries([...byKind].map(([kind, all]) => [kind, all.length])),
    refused:
      violated === undefined || last === undefined
        ? incomplete
        : `the model refuses ${describeEvent(last.event)}: ${reasons[violated] ?? `it breaks ${violated}`}`,
    outside: checked.filter(({ kind }) => kind === "SPOIL").map(({ event }) => describeEvent(event)),
  };
}

/**
 * The runs are of clusters with these nodes. Checking several at once needs only one compilation. With the time at which
 * a run's last fault began, its trace must also show that all nodes were recorded until after that.
 */
export async function conform(
  runs: readonly (readonly Event[])[],
  nodes: readonly string[],
  { lastFaultMs }: { readonly lastFaultMs?: number } = {},
): Promise<Conformance[]> {
  const walks = runs.map((events) => stepsOf(events, nodes));
  const above = (of: (step: Step) => number): number =>
    walks.flat().reduce((max, step) => Math.max(max, of(step)), 0) + 2;
  const [size, lastTerm, attempts] = [
    above(({ at }) => at),
    above(({ term }) => term),
    above(({ peer }) => peer),
  ];
  if (nodes.length > maxNodes || (lastTerm + 1) * (size + 1) >= 2 ** 31) {
    throw new Error(`the model has no room for ${nodes.length} nodes, ${lastTerm} terms and ${size} records`);
  }
  const macros = {
    N: nodes.length,
    SIZE: size,
    ATTEMPTS: attempts,
    LAST_TERM: lastTerm,
    RULESETS: 1,
    "NEED(r, l)": Math.floor(nodes.length / 2) + 1,
    "NODES(r, l)": 2 ** nodes.length - 1,
    INTRODUCED: 0,
    DISKS: 0,
    DETAILS: 1,
    ...Object.fromEntries(stepKinds.map((kind, at) => [kind, at])),
  };
  const stateBytes = 4 * (nodes.length + 1) * size + 32 * attempts + lastTerm + 1_024;
  const options = [size > 50_000 ? "-O1" : "-O0", "-DSAFETY", `-DVECTORSZ=${stateBytes}`];
  return withVerifier({ model: "conformance.pml", macros }, options, async (cwd) => {
    const verdicts: Conformance[] = [];
    for (const [number, steps] of walks.entries()) {
      const lines = steps.map(({ kind, node, peer, term, at }) =>
        [stepKinds.indexOf(kind), node, peer, term, at].join(" "),
      );
      await writeFile(path.join(cwd, "steps"), lines.join("\n"));
      const { stdout } = await run("sh", ["-c", "exec ./pan -n -w10 -m10 < steps"], { cwd, timeoutMs });
      const missing = lastFaultMs === undefined ? [] : missingIn(runs[number] ?? [], nodes, lastFaultMs);
      verdicts.push(verdictOf(steps, stdout, missing));
    }
    return verdicts;
  });
}

export function describeConformance({ events, refused, outside }: Conformance): string {
  const counts = Object.entries(events).map(([kind, count]) => `${count} ${kind}`);
  return [
    refused ?? `the model allows the run's events: ${counts.join(", ")}`,
    ...outside.map(
      (start) => `outside the model: the disk was replaced, set back or damaged before ${start}`,
    ),
  ].join("\n");
}
