/**
 * Where common restore points are found. Home's repository lists all of them. Those that a command has made are also in
 * a list that every release reads: a file of a local cluster, or a table at home.
 */
import { existsSync } from "node:fs";
import path from "node:path";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { findPoints, pointsFor, withKeptBackups } from "@quorate/backup/point-files.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { defaultSegmentBytes, segmentNumber } from "@quorate/backup/wal-archive.ts";
import { codeOf, formats, parseStored, poll, stamped, takePidFile } from "@quorate/common";
import { parseConfigFile } from "@quorate/config/config-file.ts";
import { type Point, type PointQuery, pointSchema } from "@quorate/config/restore-points.ts";
import { manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import { backupsOf } from "../backups/backup.ts";
import { withBackupSource } from "../backups/backup-source.ts";
import { isLocal, type LocalShard, type Shard } from "../deployment/deployment.ts";
import { anyNode, grpcAddress, takePicture } from "../deployment/observe.ts";
import { openShards } from "../deployment/shard-set.ts";
import { clusterExists, openCluster, paths, writeJson } from "../providers/local/files.ts";
import { dirOf } from "../providers/local/shard-files.ts";
import { askLeader } from "../workflows/records.ts";

/** The backups of all shards: those of a cluster, or those that `quorate secret backup` leads to. */
export interface ShardBackups {
  /** In the repository. The newest comes last. */
  points(query: PointQuery): Promise<readonly Point[]>;
  requested(): Promise<readonly Point[]>;
  /** Undefined: that shard can't be asked. `point` has it. */
  backupsOf(shard: string, point: Point): Promise<Awaited<ReturnType<typeof backupsOf>> | undefined>;
  /** Absent: the repositories are out of this command's reach. */
  hasWal?(shard: string, point: Point): Promise<boolean>;
}

/** Whether the WAL from the point's backup to the point is there. Of a point of an earlier release only a replay tells. */
export async function archiveReaches(pgbackrest: Pgbackrest, shard: string, point: Point): Promise<boolean> {
  const segment = point.segments?.[shard];
  if (segment === undefined) {
    return true;
  }
  return await lookForRestore(pgbackrest, { kind: "name", name: point.name }, point.backups[shard]).then(
    ({ plan }) =>
      segmentNumber(plan.lastSegment, defaultSegmentBytes) >= segmentNumber(segment, defaultSegmentBytes),
    (error: unknown) => (codeOf(error) === "archive_gap" ? false : Promise.reject(error)),
  );
}

const maxRequested = 1_000;
const listWaitMs = 60_000;
const findTimeoutMs = 3_600_000;

export const pointsTable = "quorate_cluster.restore_points";
const pointsFile = ({ dir }: LocalShard): string => path.join(paths.shards(dir), "restore-points.json");

async function requestedOf(home: Shard): Promise<Point[]> {
  if (isLocal(home)) {
    const file = pointsFile(home);
    return existsSync(file) ? parseConfigFile(file, z.array(pointSchema), formats.restorePoints) : [];
  }
  if (
    (await takePicture(home)).leader === null ||
    (await askLeader(home, "select where to_regclass($1) is null", pointsTable)).length > 0
  ) {
    return [];
  }
  const rows = await askLeader<{ point: unknown }>(home, `select point from ${pointsTable} order by at`);
  return rows.flatMap(
    ({ point }) => parseStored(formats.restorePoints, pointSchema, point, pointsTable).data ?? [],
  );
}

export async function keepRequested(home: Shard, point: Point): Promise<void> {
  const stored = stamped(formats.restorePoints, point);
  if (isLocal(home)) {
    const take = () => takePidFile(`${pointsFile(home)}.lock`);
    const release = await poll(take, {
      what: "another command to list its restore point",
      timeoutMs: listWaitMs,
    });
    try {
      return writeJson(pointsFile(home), [...(await requestedOf(home)), stored].slice(-maxRequested));
    } finally {
      release();
    }
  }
  await askLeader(
    home,
    `select pg_advisory_xact_lock(hashtext('${pointsTable}'));
     create table if not exists ${pointsTable} (at timestamptz primary key, point json not null);
     alter table ${pointsTable} enable row level security;
     delete from ${pointsTable} where at in (select at from ${pointsTable} order by at desc offset ${maxRequested - 1})`,
  );
  await askLeader(home, `insert into ${pointsTable} values ($1, $2)`, point.at, JSON.stringify(stored));
}

/** On machines, a shard that has been removed or doesn't answer can't be asked, so its points stay. */
export function backupsOfShards(home: Shard): ShardBackups {
  const requested = (): Promise<Point[]> => requestedOf(home);
  if (isLocal(home)) {
    return {
      requested,
      points: (query) => withBackupSource(home, (source) => findPoints(source, query)),
      backupsOf: async (shard) =>
        clusterExists(dirOf(home, shard)) ? backupsOf(openCluster(dirOf(home, shard))) : [],
      hasWal: (shard, point) =>
        withBackupSource(openCluster(dirOf(home, shard)), ({ pgbackrest }) =>
          archiveReaches(pgbackrest, shard, point),
        ),
    };
  }
  return {
    requested,
    points: async (query) =>
      manage(grpcAddress(await anyNode(home)), "findPoints", query, findTimeoutMs).catch((error: unknown) =>
        codeOf(error) === "rpc_protocol" ? [] : Promise.reject(error),
      ),
    async backupsOf(name) {
      const [shard] = home.file.shards?.includes(name) === true ? await openShards(home, [name]) : [];
      const answers = shard !== undefined && (await anyNode(shard).then(Boolean, () => false));
      return answers ? backupsOf(shard) : undefined;
    },
  };
}

/** Those for which all their shards still have a backup. The newest comes last. */
export async function restorablePoints(from: ShardBackups, query: PointQuery): Promise<Point[]> {
  const [requested, listed] = await Promise.all([from.requested(), from.points(query)]);
  const all = "name" in query ? query : { ...query, count: query.count + requested.length };
  const points = pointsFor(all, [...requested, ...listed]);
  const shards = new Map(
    points.flatMap((point) => Object.keys(point.backups).map((shard) => [shard, point])),
  );
  const asked = [...shards].map(
    async ([shard, point]) => [shard, await from.backupsOf(shard, point)] as const,
  );
  const kept = new Map(await Promise.all(asked));
  return points.flatMap((point) => withKeptBackups(point, (shard) => kept.get(shard)) ?? []);
}
