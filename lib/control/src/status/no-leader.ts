/** Why no node leads: what the nodes do now. */
import { whyNoLeader } from "@quorate/consensus/internal/no-leader.ts";
import { parseLsn } from "@quorate/consensus/types.ts";
import type { ClusterPicture } from "./cluster-status.ts";

const upHint =
  'If the nodes are stopped, or "quorate up" was interrupted, run "quorate up". It keeps all data.';

export function contenders({ leader, nodes, ruleset, remote }: ClusterPicture): string[] {
  if (leader !== null) {
    return [];
  }
  const seen = nodes.map((node) => ({
    ...node,
    flushedLsn: parseLsn(node.flushedLsn ?? ""),
    appliedLsn: parseLsn(node.appliedLsn ?? ""),
  }));
  return [
    ...whyNoLeader(seen).map((why) => `No leader yet: ${why}.`),
    // No orchestrator elects the first leader, which writes the first ruleset.
    ...(ruleset === null && remote !== true ? [upHint] : []),
  ];
}
