/** The readable output of quorate status. */
import { isDown } from "@quorate/control/deployment/observe.ts";
import { growthLines } from "@quorate/control/growth/view.ts";
import { runningJobLines, workflowLines } from "@quorate/control/jobs/view.ts";
import type { Result } from "@quorate/control/operations/index.ts";
import { shellWord } from "@quorate/control/report.ts";
import { type ClusterPicture, formatPicture } from "@quorate/control/status/cluster-status.ts";
import { versionLines } from "@quorate/control/status/versions.ts";
import type { Found } from "./terminal.ts";

export type Status = NonNullable<Result<"status">>;

const isStopped = (picture: ClusterPicture): boolean => picture.remote !== true && isDown(picture);

export async function formatStatus(status: Status, { dir }: Found): Promise<string> {
  const up = `quorate up --dir ${shellWord(dir)}`;
  if ("shards" in status) {
    const { formatShards } = await import("@quorate/control/shards/view.ts");
    const restorePoint = status.restorePoint ?? undefined;
    return status.shards.every(isStopped)
      ? `${status.shards.length} shards: not running. Start them with: ${up}`
      : formatShards(
          status.shards.map((picture) => ({
            picture,
            inDoubt: picture.inDoubt,
            jobs: picture.jobs,
            workflows: picture.workflows,
            growth: picture.growth,
            warnings: picture.warnings,
            restorePoint,
          })),
        );
  }
  if (isStopped(status) && status.nodes.every(({ diskFull }) => diskFull === null)) {
    return `cluster ${status.cluster}: not running. Start it with: ${up}`;
  }
  const described = Object.entries(status.versions).map(([node, versions]) => ({ node, versions }));
  return [
    formatPicture(status),
    "",
    ...versionLines(described),
    ...runningJobLines(status.jobs),
    ...workflowLines(status.workflows),
    ...growthLines(status.growth),
    ...status.warnings,
  ]
    .join("\n")
    .trimEnd();
}
