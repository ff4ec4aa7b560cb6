/** quorate status, of one shard. */
import { describeAll, takePicture } from "../deployment/observe.ts";
import type { OpenCluster } from "../providers/local/files.ts";
import { withVerdicts } from "./cluster-status.ts";
import { lastFailedChange } from "./no-leader.ts";
import { warningsOf } from "./versions.ts";

export async function status(cluster: OpenCluster) {
  const [picture, described] = await Promise.all([takePicture(cluster), describeAll(cluster)]);
  const warnings = [
    ...(await lastFailedChange(cluster, picture)),
    ...warningsOf(picture, described, cluster.inFleet && "fleet"),
  ];
  const versions = Object.fromEntries(described.map((each) => [each.node, each.versions]));
  return { ...withVerdicts(picture), versions, warnings };
}
