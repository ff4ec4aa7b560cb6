/** quorate node delay, and the part of "node add" that makes a delayed observer (docs/production.md). */
import { readReport } from "@quorate/backup/backup-report.ts";
import { formatDuration } from "@quorate/common";
import { replayDelayOf } from "@quorate/consensus";
import { manage } from "@quorate/proto/management.ts";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, takeSightings } from "../deployment/observe.ts";
import type { NodeSpec } from "../deployment/provider.ts";
import { bad } from "../error-codes.ts";
import { spreadRecord } from "../leader/leadership.ts";
import { say, warn } from "../report.ts";

/** Changes nothing. */
export function checkNewDelay({ delay = 0, observer }: NodeSpec): void {
  if (delay > 0 && observer !== true) {
    throw bad("a member may be needed to lead, so only an observer can be delayed: add --observer");
  }
}

async function put(shard: Shard, id: string, seconds: number): Promise<void> {
  await askLeader(shard, "putReplayDelay", { id, seconds });
  await spreadRecord(shard);
}

/** Before the node is made. A removed node of this name may have left its delay behind. */
export async function noteNewDelay(shard: Shard, id: string, seconds: number): Promise<void> {
  const sightings = await takeSightings(shard);
  if (seconds > 0 || sightings.some(({ status }) => status !== undefined && replayDelayOf(status, id) > 0)) {
    await put(shard, id, seconds);
  }
}

export async function setDelay(shard: Shard, id: string, seconds: number) {
  const node = findNode(shard, id);
  const reports = (await takeSightings(shard)).map((each) => ({
    id: each.id,
    report: readReport(each.status?.backup),
  }));
  const others = reports.filter((each) => each.id !== id && each.report !== null);
  if (seconds > 0 && others.length > 0 && others.every(({ report }) => report?.place.backsUp === false)) {
    throw bad(`only ${id} has the repository of the backups, and a delayed node makes none`);
  }
  await put(shard, id, seconds);
  // An operator who holds replay before a mistake must know that it has taken effect.
  const { version } = await askLeader(shard, "record", {});
  const isInForce = await manage(grpcAddress(node), "showSettings", {
    version,
    names: ["recovery_min_apply_delay"],
  }).then(
    () => true,
    (error: Error) => {
      warn(`warning: the delay is stored, but ${id} hasn't confirmed it: ${error.message}`);
      return false;
    },
  );
  if (isInForce) {
    say(
      seconds === 0
        ? `${id} replays without a delay, and gets reads again.`
        : `${id} replays each commit ${formatDuration(seconds * 1_000)} after it was made.`,
    );
  }
  return { id, seconds, isInForce };
}
