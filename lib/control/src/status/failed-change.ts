/** How the last leader change failed, while no node leads. */
import type { Shard } from "../deployment/deployment.ts";
import type { ClusterPicture } from "./cluster-status.ts";

const recentEvents = 30;

/** From the audit trail of the nodes that have answered. */
export async function lastFailedChange(cluster: Shard, picture: ClusterPicture): Promise<string[]> {
  const answering = picture.nodes.filter(({ state }) => state !== null).map(({ id }) => id);
  if (picture.leader !== null || answering.length === 0) {
    return [];
  }
  const nodes = cluster.file.nodes.filter(({ id }) => answering.includes(id));
  const { collectEvents } = await import("./events.ts");
  const { all } = await collectEvents({ ...cluster, file: { ...cluster.file, nodes } }, recentEvents).catch(
    () => ({ all: [] }),
  );
  const last = all.findLast(({ kind }) => kind === "leader_change");
  const ledTerm = Math.max(...picture.nodes.map(({ term }) => term ?? 0));
  return last === undefined || last.ok || (last.term ?? 0) < ledTerm
    ? []
    : [`The last leader change (term ${last.term}) failed: ${last.outcome}`];
}
