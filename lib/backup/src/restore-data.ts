/** A backup becomes a data directory: pgBackRest restores the files, then Postgres replays the archive. */
import { chmod, chown, mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { messageOf, type PlannedCopy, type PostgresOwner, withinRoom } from "@quorate/common";
import { versionOfPrograms, whyNotOpenedAt } from "@quorate/common/postgres/newer-minor.ts";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import { programsVariable } from "@quorate/config/majors.ts";
import { lifeFile } from "@quorate/config/node-paths.ts";
import { type ReplayClient, type ReplayOptions, type ReplayTarget, replayArchive } from "./archive-replay.ts";
import { replaceEndOfAutoConf, restoreHeading } from "./auto-conf.ts";
import { backupErrors } from "./error-codes.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import { getScript } from "./pgbackrest-conf.ts";
import type { ArchiveListing } from "./repository-info.ts";
import type { RestorePlan } from "./restore-plan.ts";
import type { RestoreSource } from "./restore-source.ts";
import { stopInArchive } from "./stop-in-archive.ts";
import { defaultSegmentBytes, segmentNumber } from "./wal-archive.ts";

export { lookForRestore, lookIntoArchive, type RestoreSource } from "./restore-source.ts";

/** Fewer segments are fetched sooner one by one. */
const minPrefetchSegments = 16;

export type RestoreDataOptions = {
  readonly pgbackrest: Pgbackrest;
  readonly config: BackupConfig;
  readonly stanza: string;
  readonly conf: string;
  readonly binDir: string;
  readonly osUser: string;
  readonly owner: PostgresOwner;
  readonly source: RestoreSource;
  /** The data directory to create. */
  readonly data: string;
  readonly tablespaces: string;
  readonly logFile: string;
  readonly signal: AbortSignal;
  /** Of the programs; default: our own. */
  readonly niceness?: number | undefined;
  readonly onProgress: (progress: RestoreProgress) => void;
  /** With the restored server, before it is stopped. */
  readonly work?: (client: ReplayClient, signal: AbortSignal) => Promise<void>;
  /** What the copy is for, if it has no room. `bytes`: an estimate, if not the whole backup is restored. */
  readonly room?: Omit<PlannedCopy, "directory" | "bytes"> & { readonly bytes?: number };
  /** By its name in the backup. The users' other databases get empty files, and can't be opened. */
  readonly onlyDatabase?: string;
};

export type RestoreProgress =
  | { readonly kind: "files"; readonly doneBytes: number; readonly totalBytes: number }
  | { readonly kind: "replay"; readonly lsn: string };

/** The last percentage in pgBackRest's detailed log: "(16KB, 12.34%)". */
export function parsePercent(chunk: string): number | null {
  const last = [...chunk.matchAll(/\((?:bundle [^)]*?, )?[\d.]+[KMGT]?i?B?, (\d+(?:\.\d+)?)%\)/g)].at(-1);
  return last?.[1] === undefined ? null : Number(last[1]);
}

/** The backup's files alone, by pgBackRest. */
export async function restoreFiles(
  options: Pick<
    RestoreDataOptions,
    | "pgbackrest"
    | "data"
    | "tablespaces"
    | "owner"
    | "source"
    | "signal"
    | "onProgress"
    | "niceness"
    | "onlyDatabase"
  >,
): Promise<void> {
  const { pgbackrest, data, tablespaces, owner, source, signal, niceness, onProgress } = options;
  const { backup } = source.plan;
  for (const directory of [data, tablespaces]) {
    await rm(directory, { recursive: true, force: true });
    await mkdir(directory, { mode: 0o700 });
    await chmod(directory, 0o700);
    if (owner !== undefined) {
      await chown(directory, owner.uid, owner.gid);
    }
  }
  const totalBytes = backup.databaseBytes;
  onProgress({ kind: "files", doneBytes: 0, totalBytes });
  await pgbackrest.command(
    "restoring the backup",
    [
      `--pg1-path=${data}`,
      `--set=${backup.label}`,
      // Otherwise pgBackRest refuses a backup that is not in the history of the highest timeline.
      "--target-timeline=current",
      ...(backup.damaged ? await pgbackrest.optionsForDamage() : []),
      ...(options.onlyDatabase === undefined ? [] : [`--db-include=${options.onlyDatabase}`]),
      `--tablespace-map-all=${tablespaces}`,
      "--log-level-console=detail",
      "restore",
    ],
    {
      signal,
      maxOutputBytes: 1 << 20,
      ...(niceness === undefined ? {} : { niceness }),
      onOutput: (chunk) => {
        const percent = parsePercent(chunk);
        if (percent !== null) {
          onProgress({ kind: "files", doneBytes: Math.round((totalBytes * percent) / 100), totalBytes });
        }
      },
    },
  );
  // That option is only allowed together with settings for a recovery. The replay has its own.
  await rm(join(data, "recovery.signal"), { force: true });
  await replaceEndOfAutoConf(data, restoreHeading, []);
  // What was backed up was a life of the node that made the backup.
  await rm(join(data, lifeFile), { force: true });
}

export type ReplayFromArchiveOptions = Pick<
  RestoreDataOptions,
  "config" | "stanza" | "conf" | "binDir" | "osUser" | "owner" | "data" | "logFile" | "signal"
> &
  Pick<ReplayOptions, "noLaterThan" | "onLastFetched"> & {
    readonly niceness?: number | undefined;
    readonly tablespaces?: string;
    readonly onLsn: (lsn: string) => void;
    readonly work?: ((client: ReplayClient) => Promise<void>) | undefined;
  };

/** Up to the target, or the end of the plan's last segment. */
export function replayFromArchive(
  options: ReplayFromArchiveOptions,
  {
    timeline,
    lastSegment,
    segments = 0,
  }: Pick<RestorePlan, "timeline" | "lastSegment"> & { segments?: number },
  listing: ArchiveListing,
  target: ReplayTarget,
): Promise<void> {
  const { config, stanza, conf, data, onLsn, work } = options;
  const replay = {
    binDir: options.binDir,
    data,
    owner: options.owner,
    osUser: options.osUser,
    getScript: getScript(config, stanza, conf, data, listing.histories, segments >= minPrefetchSegments),
    timeline,
    histories: listing.histories,
    target,
    endLsn: (segmentNumber(lastSegment, defaultSegmentBytes) + 1n) * BigInt(defaultSegmentBytes),
    tablespaces: options.tablespaces,
    logFile: options.logFile,
    signal: options.signal,
    niceness: options.niceness,
    onProgress: onLsn,
    noLaterThan: options.noLaterThan,
    onLastFetched: options.onLastFetched,
  };
  return replayArchive(replay, work);
}

/** Besides the backup's files. Postgres keeps more until its next restartpoint, so the room is watched, too. */
const walSegments = 2;

/**
 * "archive": it ended before a commit showed that the asked moment had been reached. Throws `no_room` before the disk
 * is full. The caller removes the files.
 */
export function restoreData(options: RestoreDataOptions): Promise<"target" | "archive"> {
  const { room = { what: "the restore" }, data: directory, source, work } = options;
  const bytes = (room.bytes ?? source.plan.backup.databaseBytes) + walSegments * defaultSegmentBytes;
  return withinRoom({ ...room, directory, bytes }, options.signal, async (signal) => {
    await restoreFiles({ ...options, signal });
    const checkMinor = await minorGuard(options);
    const end = await replayPlan({ ...options, signal }, work && ((client) => work(client, signal)));
    // Only now, because a newer minor may have begun to write after the backup.
    await checkMinor();
    return end;
  });
}

/**
 * Takes the backup's files before the replay, and returns a check that throws if these programs would damage the data.
 * They add no harm if the same minor was already running on a newer one's data. A node's own copy was checked at its join.
 */
async function minorGuard({ binDir, data, source }: RestoreDataOptions): Promise<() => Promise<void>> {
  const { backup, target } = source.plan;
  const own = (await versionOfPrograms(binDir)) ?? "";
  // Before the replay, a database that was created during the backup may lack files.
  const wasNewer = async () => (await whyNotOpenedAt(data, own).catch(() => undefined)) !== undefined;
  const isAllowed = target.kind === "standby" || (backup.postgres === own && (await wasNewer()));
  return async () => {
    const harm = isAllowed ? undefined : await whyNotOpenedAt(data, own);
    if (harm !== undefined) {
      throw backupErrors.error(
        "nothing_to_restore",
        `this machine can't restore backup ${backup.label}: ${harm}. Restore it with ${programsVariable(Number.parseInt(own, 10))} set to the bin directory of Quorate's build of that minor release or a later one (docs/install.md#a-new-minor). ` +
          `If the cluster still runs on ${own}, "quorate backup now" makes a backup that ${own} can restore`,
      );
    }
  };
}

const isEarlyEnd = (error: unknown): boolean =>
  /before configured recovery target was reached/.test(messageOf(error));

async function replayPlan(
  options: RestoreDataOptions,
  work: ReplayFromArchiveOptions["work"],
): Promise<"target" | "archive"> {
  const { plan, listing } = options.source;
  const { target, missing } = plan;
  let lastFetched: string | undefined;
  const onLastFetched = (segment: string | undefined): void => {
    lastFetched = segment;
  };
  const onLsn = (lsn: string): void => options.onProgress({ kind: "replay", lsn });
  let replayedLsn = "";
  // A replay to a time is only the check below, and its result isn't kept.
  const notePosition = async ({ query }: ReplayClient): Promise<void> => {
    const [row] = await query("select pg_last_wal_replay_lsn()::text as lsn");
    replayedLsn = String(row?.["lsn"]);
  };
  const replay = (to: ReplayTarget, noLaterThan?: string): Promise<void> =>
    replayFromArchive(
      { ...options, work: to.kind === "time" ? notePosition : work, onLsn, onLastFetched, noLaterThan },
      plan,
      listing,
      to,
    );
  /** False: the WAL ends before the target. Another replay continues from there. */
  const reaches = (to: ReplayTarget, noLaterThan?: string): Promise<boolean> =>
    replay(to, noLaterThan).then(
      () => true,
      (error: unknown) => (isEarlyEnd(error) ? false : Promise.reject(error)),
    );
  if (target.kind === "name" && !(await reaches(target))) {
    const untilGap = missing.length === 0 ? "" : ` and before ${missing[0]}, which it lacks`;
    throw backupErrors.error(
      "nothing_to_restore",
      `the archive has no restore point "${target.name}" after backup ${plan.backup.label}${untilGap}. ` +
        'If the point is older, choose an older backup with --backup-set: "quorate backup list" shows them',
    );
  }
  if (target.kind !== "time") {
    await (target.kind === "name" || replay(target));
    return "target";
  }
  const { lsn, isPassed, lastChecked, stopBefore } = await stopInArchive(options, target.time);
  if (!isPassed && missing.length > 0) {
    throw backupErrors.error(
      "archive_gap",
      `the archive lacks ${missing[0]}, and the WAL before it doesn't reach ${target.time}: choose an earlier target, or one after a newer backup`,
    );
  }
  // The search trusts that times rise. Where they don't, Postgres meets a later commit on the way, and stops.
  if (lastChecked !== undefined && (await reaches(target, lastChecked))) {
    const earlier = await stopBefore(replayedLsn);
    // Postgres has replayed what that transaction did before its commit, such as a DROP DATABASE.
    await restoreFiles(options);
    await replay({ kind: "lsn", lsn: earlier });
    return "target";
  }
  if (!(await reaches({ kind: "lsn", lsn }, plan.lastSegment))) {
    await replay({ kind: "latest" }, lastFetched); // no record follows the last commit
  }
  return isPassed ? "target" : "archive";
}
