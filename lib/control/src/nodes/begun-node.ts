/** Pure: which node an interrupted `quorate node add` or `node replace` had begun. */
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import type { ClusterNode } from "../deployment/deployment.ts";
import type { NodeSpec } from "../deployment/provider.ts";

export type Seen = {
  /** In any ruleset that is known; empty: none is. */
  readonly cohort: ReadonlySet<string>;
  /** They stream from the leader. */
  readonly followers: ReadonlySet<string>;
};

/**
 * A node that fits the request, and that is marked as being added, or is listed but not yet where it should
 * be. A marked node may be complete by now, through the orchestrators or the last step before the interruption.
 */
export function begunNode(
  file: Pick<ClusterFile, "nodes">,
  spec: NodeSpec,
  seen: Seen,
): ClusterNode | undefined {
  const fits = file.nodes.filter(
    (node) =>
      (spec.id === undefined || spec.id === node.id) &&
      (spec.zone === undefined || spec.zone === node.zone) &&
      (spec.region === undefined || spec.region === node.region) &&
      (spec.observer === true) === (node.observer === true),
  );
  return fits.find((node) => node.adding === true) ?? fits.find((node) => isOutside(node, seen));
}

function isOutside({ id, observer }: ClusterNode, { cohort, followers }: Seen): boolean {
  if (cohort.size === 0 || cohort.has(id)) {
    return false;
  }
  return observer !== true || !followers.has(id);
}
