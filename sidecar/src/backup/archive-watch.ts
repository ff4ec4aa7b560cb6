/**
 * The archive as the leader sees it: what waits, what failed, and what is missing. It also repairs gaps. If a leader
 * dies before it has pushed a segment, its successor has the same segment, but doesn't push it by itself. Marking the
 * segment .ready is all that is needed. Only a leader's archiver pushes.
 */
import { chown, readdir, readFile, rename, rm, stat, writeFile } from "node:fs/promises";
import path from "node:path";
import { type BackupFailure, explainFailure } from "@quorate/backup/backup-failures.ts";
import type { BackupPaths, LocalPostgres } from "@quorate/backup/pgbackrest-conf.ts";
import type { ArchiveListing } from "@quorate/backup/repository-info.ts";
import {
  defaultSegmentBytes,
  historyFileName,
  lsnOf,
  parseHistory,
  type Timeline,
} from "@quorate/backup/wal-archive.ts";
import { codeOf, type PostgresOwner } from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { ArchiveIndex, numberOf, stretchesOf } from "./archive-index.ts";
import type { CommitSample } from "./commit-marks.ts";

export type ArchiveState = {
  readonly lastArchived: string | null;
  readonly lastArchivedAtMs: number | null;
  readonly lastFailedAtMs: number | null;
  readonly waitingSegments: number;
  readonly oldestWaitingAtMs: number | null;
  readonly failure: BackupFailure | null;
  /** This is true if WAL was dropped since the last check. */
  readonly dropped: boolean;
  /** This is null if the server has no proof that it leads. */
  readonly commits: (CommitSample & { readonly term: number }) | null;
};

const segmentPattern = /^[0-9A-F]{24}$/;

async function unlessMissing<T>(work: Promise<T>): Promise<T | null> {
  try {
    return await work;
  } catch (error) {
    if (codeOf(error) === "ENOENT") {
      return null;
    }
    throw error;
  }
}

/**
 * Explains what the push script has left, which is its exit code and its output. The file is empty if the node's own
 * disk had no space for them.
 */
export function pushFailure(text: string, freeBytes: number | null): BackupFailure {
  const newline = text.indexOf("\n");
  if (newline < 0) {
    return explainFailure(1, "No space left on device, where the node keeps the results of archiving");
  }
  return explainFailure(Number(text.slice(0, newline)), text.slice(newline + 1), freeBytes);
}

const msOf = (value: unknown): number | null =>
  value === null || value === undefined ? null : Number(value);

const archiverSql = (more: string): string => `select left(last_archived_wal, 24) as last_archived_wal,
  extract(epoch from last_archived_time) * 1000 as archived_at,
  extract(epoch from last_failed_time) * 1000 as failed_at ${more} from pg_stat_archiver`;

/**
 * The statement's time is before its snapshot, and that is before the commit LSN is read. Another leader may have
 * acknowledged commits since the last proof of leadership, so the age of that proof is taken off.
 */
const commitColumns = `, pg_current_snapshot()::text as snapshot, quorate.commit_lsn()::text as lsn, quorate.term(),
  case when not pg_is_in_recovery() then extract(epoch from now() - quorate.staleness()) * 1000 end as proven_at`;

const noSuchSchemaOrFunction: ReadonlySet<unknown> = new Set(["3F000", "42883"]);

function commitsOf({ proven_at: at, lsn, snapshot, term }: Record<string, unknown>): ArchiveState["commits"] {
  const atMs = msOf(at);
  return atMs === null || typeof lsn !== "string"
    ? null
    : { atMs, lsn: lsnOf(lsn), snapshot: String(snapshot), term: Number(term) };
}

const statusDirectory = "pg_wal/archive_status";

/** The oldest comes first. */
export async function waitingSegmentsIn(dataDirectory: string): Promise<string[]> {
  return (await readdir(path.join(dataDirectory, statusDirectory)))
    .filter((name) => name.endsWith(".ready"))
    .map((name) => path.basename(name, ".ready"))
    .filter((name) => segmentPattern.test(name))
    .sort();
}

/**
 * Returns the segments that the archiver has left out in the last minute. Older ones have been repaired, or have an
 * alarm.
 */
export async function justDamagedIn(dataDirectory: string): Promise<string[]> {
  const notes = path.join(dataDirectory, "pg_wal/archive_status/damaged");
  const found: string[] = [];
  for (const name of (await unlessMissing(readdir(notes))) ?? []) {
    const note = await unlessMissing(stat(path.join(notes, name)));
    if (segmentPattern.test(name) && note !== null && Date.now() - note.mtimeMs < 60_000) {
      found.push(name);
    }
  }
  return found.sort();
}

export async function readArchiveState(
  postgres: LocalPostgres,
  paths: BackupPaths,
  freeBytes: () => Promise<number | null>,
): Promise<ArchiveState> {
  const ready = await waitingSegmentsIn(postgres.dataDirectory);
  const oldest =
    ready[0] === undefined
      ? null
      : await unlessMissing(stat(path.join(postgres.dataDirectory, statusDirectory, `${ready[0]}.ready`)));
  const [row] = await localQuery(postgres, archiverSql(commitColumns)).catch((error: unknown) => {
    if (!noSuchSchemaOrFunction.has(codeOf(error))) {
      throw error;
    }
    // Somebody dropped the extension. Backups must continue.
    return localQuery(postgres, archiverSql(""));
  });
  const error = await unlessMissing(readFile(paths.errorFile, "utf8"));
  const dropped = await unlessMissing(rm(paths.droppedFile).then(() => true));
  return {
    lastArchived: typeof row?.["last_archived_wal"] === "string" ? row["last_archived_wal"] : null,
    lastArchivedAtMs: msOf(row?.["archived_at"]),
    lastFailedAtMs: msOf(row?.["failed_at"]),
    waitingSegments: ready.length,
    oldestWaitingAtMs: oldest?.mtimeMs ?? null,
    failure: error === null ? null : pushFailure(error, await freeBytes()),
    dropped: dropped === true,
    commits: commitsOf(row ?? {}),
  };
}

/** The history of the timeline on which this server writes. */
export async function localHistory(dataDirectory: string, timeline: number): Promise<Timeline[]> {
  const file = path.join(dataDirectory, "pg_wal", historyFileName(timeline));
  return parseHistory(timeline, (await unlessMissing(readFile(file, "utf8"))) ?? "");
}

/** The history file of the newest timeline, if the archive lacks it. A restore begins with that file. Pure. */
export function missingHistory(listing: ArchiveListing, history: readonly Timeline[]): string[] {
  const names = history.slice(1).map(({ id }) => historyFileName(id));
  return names.slice(-1).filter((name) => !listing.histories.includes(name));
}

/** Returns the complete and committed segments from `firstSegment` on that a listing of the whole archive lacks. */
export function missingSegments(
  listing: ArchiveListing,
  history: readonly Timeline[],
  firstSegment: string,
  commitLsn: bigint,
): string[] {
  const index = new ArchiveIndex();
  index.take([], listing);
  return index.missing(stretchesOf(history, numberOf(firstSegment), commitLsn / BigInt(defaultSegmentBytes)));
}

/** The archiver takes the file at its next look. */
export async function markReady(dataDirectory: string, owner: PostgresOwner, name: string): Promise<void> {
  const mark = path.join(dataDirectory, statusDirectory, name);
  if ((await unlessMissing(rename(`${mark}.done`, `${mark}.ready`).then(() => true))) === null) {
    await writeFile(`${mark}.ready`, "", { mode: 0o600 });
    if (owner !== undefined) {
      await chown(`${mark}.ready`, owner.uid, owner.gid);
    }
  }
}

export type RepairOutcome = {
  /** These are now marked, so the archiver will push them. */
  readonly marked: readonly string[];
  /** These were marked already. */
  readonly waiting: readonly string[];
  /** These are no longer on this node, so they are a gap. */
  readonly lost: readonly string[];
};

export async function repairArchive(
  dataDirectory: string,
  owner: PostgresOwner,
  missing: readonly string[],
  /** At most this many are marked, the oldest first. */
  room: number,
): Promise<RepairOutcome> {
  const wal = path.join(dataDirectory, "pg_wal");
  const marked: string[] = [];
  const waiting: string[] = [];
  const lost: string[] = [];
  const onDisk = new Set(missing.length === 0 ? [] : await readdir(wal));
  for (const name of missing) {
    const ready = path.join(wal, "archive_status", `${name}.ready`);
    if (!onDisk.has(name)) {
      lost.push(name);
    } else if ((await unlessMissing(stat(ready))) !== null) {
      waiting.push(name);
    } else if (marked.length < room) {
      await markReady(dataDirectory, owner, name);
      marked.push(name);
    }
  }
  return { marked, waiting, lost };
}
