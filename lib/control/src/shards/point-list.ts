/**
 * Where common restore points are found. Home's repository lists all of them. Those that a command has made are also in
 * a list that every release reads: a file of a local cluster, or a table at home.
 */
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { pointsFor, timelineAt, withKeptBackups } from "@quorate/backup/point-files.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { defaultSegmentBytes, segmentNumber } from "@quorate/backup/wal-archive.ts";
import { codeOf } from "@quorate/common";
import type { Point, PointQuery } from "@quorate/config/restore-points.ts";
import type { ReplyOf } from "@quorate/proto/management.ts";

/** The backups of all shards: those of a cluster, or those that `quorate secret backup` leads to. */
export interface ShardBackups {
  /** In the repository. The newest comes last. */
  points(query: PointQuery): Promise<readonly Point[]>;
  requested(): Promise<readonly Point[]>;
  /** Undefined: that shard can't be asked. `point` has it. */
  backupsOf(shard: string, point: Point): Promise<Readonly<ReplyOf<"listBackups">> | undefined>;
  /** Absent: the repositories are out of this command's reach. */
  hasWal?(shard: string, point: Point): Promise<boolean>;
  /** Throws if an online upgrade has replaced the cluster of these backups. */
  refuseSuperseded?(): Promise<void>;
}

/** What that shard replays to, in the history in which it has written the point. */
export const targetAt = (point: Point, shard: string): Extract<ReplayTarget, { kind: "name" }> => {
  const timeline = timelineAt(point, shard);
  return { kind: "name", name: point.name, ...(timeline !== undefined && { timeline }) };
};

/** Whether the WAL from the point's backup to the point is there. Of a point of an earlier release only a replay tells. */
export async function archiveReaches(pgbackrest: Pgbackrest, shard: string, point: Point): Promise<boolean> {
  const segment = point.segments[shard];
  if (segment === undefined) {
    return true;
  }
  return await lookForRestore(pgbackrest, targetAt(point, shard), point.backups[shard]).then(
    ({ plan }) =>
      segmentNumber(plan.lastSegment, defaultSegmentBytes) >= segmentNumber(segment, defaultSegmentBytes),
    (error: unknown) => (codeOf(error) === "archive_gap" ? false : Promise.reject(error)),
  );
}

export const maxRequested = 1_000;
export const pointsTable = "quorate_cluster.restore_points";

/** Those for which all their shards still have a backup, and the `later` ones as they are. The newest comes last. */
export async function restorablePoints(from: ShardBackups, query: PointQuery): Promise<Point[]> {
  const [requested, listed] = await Promise.all([from.requested(), from.points(query)]);
  const all = "name" in query ? query : { ...query, count: query.count + requested.length };
  const found = pointsFor(all, [...requested, ...listed]);
  const untilMs = ("name" in query ? undefined : query.untilMs) ?? Number.POSITIVE_INFINITY;
  const points = found.filter(({ at }) => Date.parse(at) <= untilMs);
  const shards = new Map(
    points.flatMap((point) => Object.keys(point.backups).map((shard) => [shard, point])),
  );
  const asked = [...shards].map(
    async ([shard, point]) => [shard, await from.backupsOf(shard, point)] as const,
  );
  const kept = new Map(await Promise.all(asked));
  const usable = points.flatMap((point) => withKeptBackups(point, (shard) => kept.get(shard)) ?? []);
  return [...usable, ...found.slice(points.length)];
}
