/** What a node decides during a major upgrade in place (docs/internals/decisions.md#0023-upgrade-in-place). Pure. */
import type { NodeStatus } from "@quorate/proto";
import type { InPlacePhase, InPlacePlan } from "@quorate/proto/in-place.ts";

/** The command makes contact every few seconds, so after this long it is taken to be gone. */
export const maxSilenceMs = 20_000;

/** While this is true, the node starts no Postgres, and refuses coordinators. */
export const holds = (phase: InPlacePhase | undefined): boolean =>
  phase === "held" || phase === "ready" || phase === "decided";

/**
 * Returns the step that a node takes without being asked. A node that isn't ready may give up, because nothing can be
 * decided without it. One that is ready must learn the outcome. In `peers`, null stands for a node that doesn't
 * answer, or has lost its disk.
 */
export function ownStep(
  phase: InPlacePhase,
  silentMs: number,
  peers: readonly (InPlacePhase | null)[],
): "switch" | "giveUp" | undefined {
  if (phase === "held") {
    return silentMs > maxSilenceMs ? "giveUp" : undefined;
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

/** The lines of a report of pg_upgrade. A database that has only the columns of its map is left out. */
export function withoutOwnColumns(report: string): string[] {
  const isHead = (line = "In database: "): boolean => line.startsWith("In database: ");
  return report
    .trim()
    .split("\n")
    .filter((line) => !/^ *quorate\.(functions(_pkey)?\.function|schemas(_pkey)?\.schema)$/.test(line))
    .filter((line, at, lines) => !isHead(line) || !isHead(lines[at + 1]));
}

/** `said` is the output of pg_upgrade, followed by the name and the lines of each report. */
export function isAboutOwnColumns(said: string): boolean {
  const lines = said.split("\n");
  return (
    lines.slice(lines.findIndex((line) => /^\w+\.(txt|log):$/.test(line))).join() === "tables_using_reg.txt:"
  );
}

export const isAboutPrepared = (said: string): boolean => said.includes("contains prepared transactions");

/** The one node whose vote is the decision. */
export const decides = (
  { source, shards }: Pick<InPlacePlan, "source" | "shards">,
  shard: string,
  node: string,
): boolean => source.id === node && (shards === undefined || shards.home === shard);
