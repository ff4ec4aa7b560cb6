/** quorate status, of one shard. */

import type { Deployment } from "../deployment/deployment.ts";
import { surveyShard } from "../deployment/observe.ts";
import { growthOf } from "../growth/view.ts";
import { jobStatuses, presentJobs, workflowsOf } from "../jobs/view.ts";
import { withVerdicts } from "./cluster-status.ts";
import { lastFailedChange } from "./failed-change.ts";
import { warningsOf } from "./versions.ts";

export async function status(cluster: Deployment) {
  const { picture, described, gaps } = await surveyShard(cluster);
  const warnings = [
    ...gaps,
    ...(await lastFailedChange(cluster, picture)),
    ...warningsOf(picture, described, cluster.provider.commands.upgradeGroup),
  ];
  const versions = Object.fromEntries(described.map((each) => [each.node, each.versions]));
  return {
    ...withVerdicts(picture),
    versions,
    jobs: jobStatuses(presentJobs(described)),
    workflows: workflowsOf(described),
    growth: growthOf(described),
    warnings,
  };
}
