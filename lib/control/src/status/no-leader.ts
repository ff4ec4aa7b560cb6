/** Why no node leads: what the nodes do now. */
import { readLastExit } from "@quorate/common";
import { whyNoLeader } from "@quorate/consensus/no-leader.ts";
import { parseLsn } from "@quorate/consensus/types.ts";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";

const upHint =
  'If the nodes are stopped, or "quorate up" was interrupted, run "quorate up". It keeps all data.';

/** PostgreSQL's latest error on this node as a sentence. */
export function quoteOf({ id, lastError, lastExit }: NodePicture): string[] {
  const said = lastError ?? readLastExit(lastExit ?? "").error;
  const verb = lastError === undefined ? "last exited with" : "says";
  return said === "" ? [] : [`PostgreSQL on ${id} ${verb}: ${said.replace(/\.$/, "")}.`];
}

/** If such a node is starting, it may well meet the error again. */
export const hasCrashedWithError = ({ lastExit }: NodePicture): boolean =>
  readLastExit(lastExit ?? "").error !== "";

export function contenders({ leader, nodes, ruleset, remote, failedElections }: ClusterPicture): string[] {
  if (leader !== null) {
    return [];
  }
  const seen = nodes.map((node) => ({
    ...node,
    flushedLsn: parseLsn(node.flushedLsn ?? ""),
    appliedLsn: parseLsn(node.appliedLsn ?? ""),
  }));
  const restarting = nodes.filter((node) => node.state === "starting" && hasCrashedWithError(node));
  return [
    ...whyNoLeader(seen).map((why) => `No leader yet: ${why}.`),
    ...(failedElections === undefined ? restarting.flatMap(quoteOf) : []),
    // A node may recover for ever, if it waits for WAL that only a missing node has.
    ...(failedElections !== undefined && nodes.some(({ state }) => state === "starting")
      ? [
          `If that doesn't advance, "quorate explain" says why the last ${failedElections} elections have failed.`,
        ]
      : []),
    // No orchestrator elects the first leader, which writes the first ruleset.
    ...(ruleset === null && remote !== true ? [upHint] : []),
  ];
}

/** For a cluster in which enough nodes run. The cause may be one that nobody has foreseen, so this quotes PostgreSQL. */
export function failingElections({ failedElections, nodes }: ClusterPicture): string[] {
  if (failedElections === undefined) {
    return [];
  }
  const quotes = nodes.flatMap(quoteOf).map((quote) => `  ${quote}`);
  return [
    `NO WRITE IS POSSIBLE: the last ${failedElections} elections have failed.`,
    ...(quotes.length === 0 ? ['  "quorate explain" says at which step the last one failed.'] : quotes),
    'If you can\'t remove the cause, run "quorate cluster recover", which loses no acknowledged commit. See "Elections keep failing" in docs/recover.md.',
  ];
}
