/** quorate status: runs the operation, and chooses the exit code. */
import { codeOf, messageOf } from "@quorate/common";
import { shareConnections } from "@quorate/proto";
import { formatStatus, type Status } from "../format/status.ts";
import { type Options, run } from "./run.ts";

/** The code that service managers use for "not running". */
export const exitNotRunning = 3;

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
