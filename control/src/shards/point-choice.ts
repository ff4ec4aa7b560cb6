/** Which common restore point a restore of all shards uses. */
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { backupErrors } from "@quorate/backup/error-codes.ts";
import { parseTime } from "@quorate/backup/restore-plan.ts";
import type { Point, PointQuery } from "@quorate/config/restore-points.ts";
import { cliErrors } from "../error-codes.ts";
import { warn } from "../report.ts";
import { restorablePoints, type ShardBackups } from "./point-list.ts";

/** The very newest may have a shard whose backups are gone. */
const candidates = 10;

export function queryFor(target: ReplayTarget): PointQuery | undefined {
  switch (target.kind) {
    case "name":
      return { name: target.name };
    case "time":
      return { untilMs: parseTime(target.time) ?? 0, count: candidates };
    case "lsn":
      return undefined;
    default:
      return { count: candidates };
  }
}

async function shardWithoutWal(from: ShardBackups, point: Point): Promise<string | undefined> {
  for (const shard of Object.keys(point.backups)) {
    if ((await from.hasWal?.(shard, point)) === false) {
      return shard;
    }
  }
  return undefined;
}

/** Points are listed until a shard's leader notices that a segment is damaged or lost. */
async function newestWithWal(from: ShardBackups, points: readonly Point[]): Promise<Point | undefined> {
  for (const point of points.toReversed()) {
    const shard = await shardWithoutWal(from, point);
    if (shard === undefined) {
      return point;
    }
    const lack = `the archive of ${shard} lacks WAL before ${point.name}`;
    if (point === points[0]) {
      throw backupErrors.error("archive_gap", `${lack}: choose a moment before ${point.at} with --to-time`);
    }
    warn(`Warning: ${lack}, so that restore point can't be used.`);
  }
  return undefined;
}

/** The named one, or the newest one up to the target. */
export async function choosePoint(from: ShardBackups, target: ReplayTarget): Promise<Point> {
  const query = queryFor(target);
  const points = query === undefined ? [] : await restorablePoints(from, query);
  const point = target.kind === "name" ? points.at(-1) : await newestWithWal(from, points);
  if (point !== undefined) {
    if (target.kind !== "name") {
      const which = target.kind === "time" ? `up to ${target.time}` : "of all shards";
      warn(`The newest restore point ${which} is ${point.name}. Commits after ${point.at} are not in it.`);
    }
    return point;
  }
  const newest =
    target.kind === "latest" ? undefined : (await restorablePoints(from, { count: candidates })).at(-1);
  const problem =
    newest === undefined
      ? "the backups have no restore point of all shards"
      : target.kind === "time"
        ? `no restore point of all shards is as old as ${target.time}`
        : "that is not a restore point of all shards, or its backups have expired";
  const instead =
    newest === undefined
      ? 'While all shards run, "quorate backup now" makes one'
      : `Use one from "quorate backup list". The newest is --to-name ${newest.name}`;
  throw cliErrors.error(
    "wrong_shard",
    `${problem}, and any other copy could have half of a transaction. ${instead}. With --shard you get one shard's rows of any moment`,
  );
}
