/** The backups of a local cluster, as its files name them. A file lists the restore points that commands have made. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { listBackups } from "@quorate/backup/archive-histories.ts";
import { type BackupWork, runVerify } from "@quorate/backup/backup-work.ts";
import { findPoints } from "@quorate/backup/point-files.ts";
import { checkFormat, formats, parseCheckedJson, poll, stamped, takePidFile } from "@quorate/common";
import { remoteRepository } from "@quorate/config/backup-config.ts";
import { loadNodeConfig, readBackupCopy } from "@quorate/config/cluster-backup.ts";
import { type ClusterRecord, clusterRecordSchema } from "@quorate/config/cluster-record.ts";
import { parseConfigFile } from "@quorate/config/config-file.ts";
import { portableBackup } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { type Point, pointSchema } from "@quorate/config/restore-points.ts";
import { z } from "zod";
import { type BackupSource, withRepository } from "../../backups/backup-source.ts";
import { chosenIn } from "../../backups/chosen-repository.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import type { Backups } from "../../deployment/provider.ts";
import { cliErrors } from "../../error-codes.ts";
import { archiveReaches, maxRequested } from "../../shards/point-list.ts";
import { withInstalledPgbackrest } from "../../upgrades/installation.ts";
import { clusterExists, openCluster, paths, writeJson } from "./files.ts";
import { dirOf } from "./shard-files.ts";

const listWaitMs = 60_000;

function recordIn(dir: string): ClusterRecord | undefined {
  const file = nodePaths(dir).record;
  const read = existsSync(file) ? parseCheckedJson(readFileSync(file, "utf8")) : undefined;
  return read?.kind === "ok" ? clusterRecordSchema.safeParse(read.value).data : undefined;
}

export type NodeSettings = {
  /** Of the node's record, and the backup settings that it names. */
  readonly version: number;
  readonly recorded: string | undefined;
  /** Those that the node has taken. */
  readonly used: string | undefined;
};

/** A sidecar that was away has missed a move. Those with the settings of the newest record come first. Pure. */
export function newestFirst<T extends NodeSettings>(nodes: readonly T[]): T[] {
  const sorted = nodes.toSorted((a, b) => b.version - a.version);
  const isBehind = ({ used }: T): number => Number(used !== sorted[0]?.recorded);
  return sorted.toSorted((a, b) => isBehind(a) - isBehind(b));
}

/** A node that has the newest backup settings and the repository in its reach, as its files say. */
export function backupConfigOf(cluster: LocalShard): BackupSource["config"] {
  const nodes = newestFirst(
    cluster.file.nodes.map(({ id }) => {
      const config = loadNodeConfig(paths.sidecarConfig(cluster.dir, id));
      const { version = 0, backup } = recordIn(config.dir) ?? {};
      return { config, version, recorded: backup?.revision, used: readBackupCopy(config.dir)?.revision };
    }),
  );
  const all = nodes.flatMap(({ config, used }) =>
    config.backup === undefined || used !== nodes[0]?.used ? [] : [{ ...config, backup: config.backup }],
  );
  const found = all.find(({ backup, host }) => remoteRepository(backup, host) === null) ?? all[0];
  if (found !== undefined) {
    return found;
  }
  throw cliErrors.error(
    "no_backups",
    `the cluster in ${cluster.dir} makes no backups: add them with "quorate backup set PLACE"`,
  );
}

export async function withBackupSource<T>(
  cluster: LocalShard,
  work: (source: BackupSource) => Promise<T>,
): Promise<T> {
  const config = backupConfigOf(cluster);
  return withRepository(
    { ...config, backup: await withInstalledPgbackrest(chosenIn(config.backup, config.cluster)) },
    work,
    {
      isOwnersConfig: true,
    },
  );
}

function workOf(source: BackupSource): BackupWork {
  return {
    pgbackrest: source.pgbackrest,
    config: source.config,
    stanza: source.stanza,
    paths: source.paths,
    nodePaths: nodePaths(source.config.dir),
    owner: source.owner,
    signal: new AbortController().signal,
    onPercent: () => undefined,
  };
}

const pointsFile = ({ dir }: LocalShard): string => path.join(paths.shards(dir), "restore-points.json");

/** The points as their releases have written them. */
function storedPoints(home: LocalShard): unknown[] {
  const file = pointsFile(home);
  const points = existsSync(file) ? parseConfigFile(file, z.array(z.unknown()), formats.restorePoints) : [];
  for (const point of points) {
    checkFormat(formats.restorePoints, point, file);
  }
  return points;
}

function requestedOf(home: LocalShard): Point[] {
  return storedPoints(home).length === 0
    ? []
    : parseConfigFile(pointsFile(home), z.array(pointSchema), formats.restorePoints);
}

async function keepRequested(home: LocalShard, point: Point): Promise<void> {
  const take = () => takePidFile(`${pointsFile(home)}.lock`);
  const release = await poll(take, {
    what: "another command to list its restore point",
    timeoutMs: listWaitMs,
  });
  try {
    writeJson(
      pointsFile(home),
      [...storedPoints(home), stamped(formats.restorePoints, point)].slice(-maxRequested),
    );
  } finally {
    release();
  }
}

const listOf = (shard: LocalShard) => withBackupSource(shard, ({ pgbackrest }) => listBackups(pgbackrest));

export const localBackups = (shard: LocalShard): Backups => ({
  list: () => listOf(shard),
  verify: () => withBackupSource(shard, (source) => runVerify(workOf(source))),
  async access() {
    const { cluster, backup } = backupConfigOf(shard);
    return { cluster, ...portableBackup(backup) };
  },
  requested: async () => requestedOf(shard),
  keepRequested: (point) => keepRequested(shard, point),
  points: (query) => withBackupSource(shard, (source) => findPoints(source, query)),
  backupsOf: async (name) =>
    clusterExists(dirOf(shard, name)) ? listOf(openCluster(dirOf(shard, name))) : [],
  hasWal: (name, point) =>
    withBackupSource(openCluster(dirOf(shard, name)), ({ pgbackrest }) =>
      archiveReaches(pgbackrest, name, point),
    ),
});
