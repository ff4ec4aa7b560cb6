/** Which step of a major upgrade may be taken, and what it does. Pure. */
import type { Workflow } from "../../workflows/records.ts";

export type Step = "copy" | "compare" | "switch" | "reverse" | "complete" | "cancel";

export type Standing = Pick<Workflow, "summary" | "state" | "serving" | "compared">;

export const stepLines: Readonly<Record<Step, readonly string[]>> = {
  copy: [
    "start a second node on each machine, with the same settings and rules",
    "copy the roles",
    "copy each database, and follow its changes",
    "compare all rows, and follow until --switch",
  ],
  compare: ["compare all rows of each database, while it is used"],
  switch: [
    "copy the roles again",
    "restart the gateways for the new cluster; their clients stay connected",
    "pause each database, and let the new cluster serve it",
    "keep the old cluster up to date",
  ],
  reverse: [
    "copy the roles back",
    "pause each database, and let the old cluster serve it",
    "keep the new cluster up to date",
  ],
  complete: [
    "stop the old cluster, after which the upgrade can't be reversed",
    "restart one new node after the other on the usual ports; the leader hands over first",
  ],
  cancel: [
    "restart the gateways for the old cluster; their clients stay connected",
    "remove the upgrade's slots, triggers and role from the old cluster",
    "stop the new cluster, and remove its files",
  ],
};

/** A leader that dies within the pause doesn't record its length. */
export function switchedLine({
  summary,
  serving,
  pause_ms,
}: Pick<Workflow, "summary" | "serving" | "pause_ms">): string {
  return `${summary}: the ${serving} cluster serves${pause_ms === null ? "" : `; the pause was ${pause_ms} ms`}`;
}

/** The end that has begun. No other step may follow it. */
export function begunEnd(imports: readonly Standing[], isEnding: boolean): "complete" | "cancel" | undefined {
  if (isEnding || imports.some(({ state }) => state.startsWith("complet"))) {
    return "complete";
  }
  return imports.some(({ state }) => state.startsWith("cancel")) ? "cancel" : undefined;
}

/** For all databases together, so that none changes if another one can't. */
export function whyNot(step: Step, imports: readonly Standing[], isEnding: boolean): string | undefined {
  const end = begunEnd(imports, isEnding);
  if (end !== undefined) {
    return step === end ? undefined : `--${end} has begun: run it again`;
  }
  const about = (is: (each: Standing) => boolean, text: (names: string) => string): string | undefined =>
    imports.some(is)
      ? text(
          imports
            .filter(is)
            .map(({ summary }) => summary)
            .join(", "),
        )
      : undefined;
  switch (step) {
    case "switch":
      return about(
        ({ serving, compared }) => serving === "old" && compared !== "equal",
        (names) => `the sides of ${names} haven't been found equal: wait for the copy, or run --compare`,
      );
    case "complete":
      return about(
        ({ serving }) => serving === "old",
        (names) => `the old cluster serves ${names}: run --switch first`,
      );
    case "cancel":
      return about(
        ({ serving }) => serving === "new",
        (names) => `the new cluster serves ${names}: run --reverse first`,
      );
    default:
      return undefined;
  }
}

type Placed = { readonly host: string; readonly ports: Readonly<Record<string, number | undefined>> };

/** The first hundred at which no twin would get a node's port. The shards of a local cluster share a machine. */
export function freePortOffset(nodes: readonly Placed[]): number {
  const portsAt = (offset: number): string[] =>
    nodes.flatMap(({ host, ports }) =>
      Object.values(ports).flatMap((port) => (port === undefined ? [] : `${host} ${port + offset}`)),
    );
  const taken = new Set(portsAt(0));
  let offset = 100;
  while (portsAt(offset).some((port) => taken.has(port))) {
    offset += 100;
  }
  return offset;
}
