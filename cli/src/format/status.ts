/** quorate status for people, and its exit code. */
import { codeOf, messageOf } from "@quorate/common";
import { isDown } from "@quorate/control/deployment/observe.ts";
import { runningJobLines, workflowLines } from "@quorate/control/jobs/view.ts";
import type { Result } from "@quorate/control/operations/index.ts";
import { shellWord } from "@quorate/control/report.ts";
import { type ClusterPicture, formatPicture } from "@quorate/control/status/cluster-status.ts";
import { versionLines } from "@quorate/control/status/versions.ts";
import { shareConnections } from "@quorate/proto";
import { type Options, run } from "../commands/run.ts";
import type { Found } from "./terminal.ts";

/** Like a service manager's: nothing of it runs. */
export const exitNotRunning = 3;

type Status = NonNullable<Result<"status">>;

const isStopped = (picture: ClusterPicture): boolean => picture.remote !== true && isDown(picture);

async function formatStatus(status: Status, { dir }: Found): Promise<string> {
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
    ...status.warnings,
  ]
    .join("\n")
    .trimEnd();
}

/** For --check. The alarms about backups count too, although they are printed further down. */
export async function passesCheck(status: Status): Promise<boolean> {
  if ("shards" in status) {
    const { oldPointSeconds } = await import("@quorate/control/shards/view.ts");
    if ((status.restorePoint?.ageSeconds ?? 0) > oldPointSeconds) {
      return false;
    }
  }
  return ("shards" in status ? status.shards : [status]).every(
    ({ leader, suspended, alarms, backup }) =>
      (leader !== null || suspended) && alarms.length === 0 && (backup?.alarms.length ?? 0) === 0,
  );
}

/** Returns the exit code. */
export async function showStatus({
  check = false,
  ...options
}: Options<"status"> & { readonly check?: boolean }): Promise<number> {
  if (options.watch !== true) {
    shareConnections();
  }
  try {
    const status = await run("status", options, async (result, found) =>
      console.log(await formatStatus(result, found)),
    );
    if (status === undefined) {
      return 0;
    }
    const shards = "shards" in status ? status.shards : [status];
    if (shards.every(({ nodes }) => nodes.every(({ problem }) => problem !== null))) {
      return exitNotRunning;
    }
    return check && !(await passesCheck(status)) ? 1 : 0;
  } catch (error) {
    if (codeOf(error) !== "node_unreachable") {
      throw error;
    }
    console.error(`quorate: ${messageOf(error)}`);
    return exitNotRunning;
  }
}
