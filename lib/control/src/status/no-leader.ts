/** Why no node leads: what the nodes do now. */
import { whyNoLeader } from "@quorate/consensus/internal/no-leader.ts";
import { parseLsn } from "@quorate/consensus/types.ts";
import type { ClusterPicture } from "./cluster-status.ts";

export function contenders({ leader, nodes }: ClusterPicture): string[] {
  if (leader !== null) {
    return [];
  }
  const seen = nodes.map((node) => ({
    ...node,
    flushedLsn: parseLsn(node.flushedLsn ?? ""),
    appliedLsn: parseLsn(node.appliedLsn ?? ""),
  }));
  return whyNoLeader(seen).map((why) => `No leader yet: ${why}.`);
}
