/**
 * The lists of common restore points, in the archive of each shard. A restore reads home's. Each shard keeps the
 * backup that its own newest point needs.
 *
 * pgBackRest has no command that stores any file. But `archive-push` takes every file whose name begins with a segment's,
 * as it takes Postgres's `.backup` files: it is encrypted, lies beside that segment, and expires with it. So a list is
 * named after its first point and that point's segment. Only the process that has begun a list writes it again.
 */
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { formats, parseStored, stamped } from "@quorate/common";
import { isStepBack } from "@quorate/common/wrong-clocks.ts";
import { type Point, type PointQuery, pointSchema } from "@quorate/config/restore-points.ts";
import { z } from "zod";
import { timeOfPoint } from "./common-point.ts";
import { backupErrors } from "./error-codes.ts";
import { areInOneEra } from "./histories.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import { lsnOf, timelineOf } from "./wal-archive.ts";

export type PointRepository = {
  readonly pgbackrest: Pick<Pgbackrest, "command" | "info" | "listArchive">;
  readonly stanza: string;
};

/** The oldest point comes first. */
export type PointFile = { readonly name: string; readonly points: readonly Point[] };

const fileSchema = z.object({ points: z.array(pointSchema) });
const maxPoints = 60;
/** Of the archive. One has up to 4 GB of WAL of one timeline. */
const recentDirectories = 3;
const limits = { timeoutMs: 120_000 };
const filter = "--filter=[0-9A-F]{24}\\.shards-[-0-9a-f]+$";

/**
 * The list to write for a new point. All points of a list follow the same backup, so they expire together.
 * They are in one directory of the archive, so the newest list is found near its end. A list is found by the time of its
 * first point, so a clock that is set back begins a new one. Pure.
 */
export function withPoint(last: PointFile | undefined, point: Point, shard: string): PointFile {
  const segment = point.segments[shard];
  if (segment === undefined) {
    throw backupErrors.error("no_restore_point", `${point.name} is not a restore point of ${shard}`);
  }
  const continues =
    last !== undefined &&
    last.points.length < maxPoints &&
    !isStepBack(Date.parse(last.points.at(-1)?.at ?? ""), Date.parse(point.at)) &&
    last.points[0]?.backups[shard] === point.backups[shard] &&
    last.name.startsWith(segment.slice(0, 16));
  return continues
    ? { name: last.name, points: [...last.points, point] }
    : { name: `${segment}.${point.name}`, points: [point] };
}

/** `scratch`: a directory of this node that pgBackRest can read. */
export async function pushPoints(
  { pgbackrest }: PointRepository,
  { name, points }: PointFile,
  scratch: string,
): Promise<void> {
  await rm(scratch, { recursive: true, force: true });
  // pgBackRest looks there for the length of its queue.
  await mkdir(join(scratch, "archive_status"), { recursive: true });
  await writeFile(join(scratch, name), JSON.stringify(stamped(formats.restorePoints, { points })));
  await pgbackrest.command(
    "listing a restore point in the repository",
    ["--no-archive-async", "--log-level-file=off", "archive-push", join(scratch, name)],
    limits,
  );
}

async function list({ pgbackrest }: PointRepository, path: string, options: string[]): Promise<string[]> {
  const { stdout } = await pgbackrest.command("finding restore points", ["repo-ls", ...options, path], {
    timeoutMs: options.includes("--recurse") ? 3_600_000 : limits.timeoutMs,
  });
  return stdout.split("\n").flatMap((line) => (line === "" ? [] : `${path}/${line}`));
}

async function read({ pgbackrest }: PointRepository, path: string): Promise<Point[]> {
  const { stdout } = await pgbackrest.command("reading restore points", ["repo-get", path], limits);
  const parsed = parseStored(formats.restorePoints, fileSchema, jsonIn(stdout), path);
  if (!parsed.success) {
    const message = `${path} in the repository is damaged: choose an earlier restore point with --to-time`;
    throw backupErrors.error("no_restore_point", message);
  }
  return parsed.data.points;
}

function jsonIn(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

const beginOf = (path: string): number => timeOfPoint(path.slice(path.lastIndexOf(".") + 1)) ?? 0;

const byTime = (a: Point, b: Point): number => Date.parse(a.at) - Date.parse(b.at);

/** By home's log, where both are in the same one. A point that a wrong clock has dated ahead must not stay the newest. */
function byLog(a: Point, b: Point): number {
  const [home = ""] = Object.keys(a.backups);
  const [one, other] = [a.segments[home], b.segments[home]];
  const isOneLog = a.logs[home]?.identifier === b.logs[home]?.identifier;
  return one === undefined || other === undefined || one === other || !isOneLog
    ? byTime(a, b)
    : one < other
      ? -1
      : 1;
}

/** The newest comes last. Pure. */
export function pointsFor(query: PointQuery, points: readonly Point[]): Point[] {
  const all = [...new Map(points.map((point) => [point.name, point])).values()];
  if ("name" in query) {
    return all.filter(({ name }) => name === query.name);
  }
  const { untilMs = Number.POSITIVE_INFINITY, count, later = 0 } = query;
  const end = all.filter(({ at }) => Date.parse(at) <= untilMs).length;
  return all.sort(query.untilMs === undefined ? byLog : byTime).slice(Math.max(0, end - count), end + later);
}

/**
 * The newest comes last. It reads only the lists that it needs, and walks the whole archive only for points that are
 * not near its end. `onlyRecent`: not even then.
 */
export async function findPoints(
  repository: PointRepository,
  query: PointQuery,
  onlyRecent = false,
): Promise<Point[]> {
  const untilMs = "name" in query ? timeOfPoint(query.name) : (query.untilMs ?? Number.POSITIVE_INFINITY);
  const info = await repository.pgbackrest.info();
  if (untilMs === undefined || info.kind !== "ok" || info.archiveId === null) {
    return [];
  }
  const isLater = ({ at }: Point): boolean => !("name" in query) && Date.parse(at) > untilMs;
  const countFound = (points: readonly Point[]): number => points.filter((each) => !isLater(each)).length;
  const search = async (paths: readonly string[]): Promise<Point[]> => {
    // A path begins with the segment of the list's first point.
    const fitting = Number.isFinite(untilMs)
      ? paths.filter((path) => beginOf(path) <= untilMs).sort((a, b) => beginOf(b) - beginOf(a))
      : paths.toSorted().reverse();
    const points: Point[] = [];
    for (const [at, path] of fitting.entries()) {
      points.push(...(await read(repository, path)));
      const found = countFound(pointsFor(query, points));
      // Points that are made at the same time may be listed in either order, so a name may be in an earlier list.
      if ("name" in query ? found > 0 || at >= 2 : found >= query.count) {
        break;
      }
    }
    const following = paths.filter((path) => beginOf(path) > untilMs).sort((a, b) => beginOf(a) - beginOf(b));
    for (const path of following) {
      if ("name" in query || points.filter(isLater).length >= (query.later ?? 0)) {
        break;
      }
      points.push(...(await read(repository, path)));
    }
    return pointsFor(query, points);
  };
  const root = `archive/${repository.stanza}/${info.archiveId}`;
  const directories = (await list(repository, root, ["--filter=^[0-9A-F]{16}$"])).sort();
  const recent: string[] = [];
  for (const directory of directories.slice(-recentDirectories)) {
    recent.push(...(await list(repository, directory, [filter])));
  }
  const found = await search(recent);
  const suffices = countFound(found) >= ("name" in query ? 1 : query.count);
  return suffices || onlyRecent || directories.length <= recentDirectories
    ? found
    : search(await list(repository, root, ["--recurse", filter]));
}

/** The timeline on which that shard has written the point. Undefined: release 0.1 has made it. */
export function timelineAt({ segments }: Point, shard: string): number | undefined {
  const segment = segments[shard];
  return segment === undefined ? undefined : timelineOf(segment);
}

/** As a node lists it. */
type ListedBackup = {
  readonly label: string;
  readonly lsnStop: string;
  readonly damaged: boolean;
  readonly walStop?: string | undefined;
  readonly abandoned?: boolean | undefined;
};

/** Sound, and in the point's history. A backup of another era is in it only if it is older and wasn't abandoned. */
function mayServe(point: Point, shard: string, { damaged, walStop, abandoned }: ListedBackup): boolean {
  const timeline = timelineAt(point, shard);
  if (damaged || timeline === undefined || walStop === undefined) {
    return !damaged;
  }
  return areInOneEra(timeline, timelineOf(walStop)) || (abandoned !== true && timelineOf(walStop) < timeline);
}

/** The newest backup from which that shard can be restored to the point. Pure. */
export function lastBackupBefore<T extends ListedBackup>(
  point: Point,
  shard: string,
  backups: readonly T[],
): T | undefined {
  const lsn = point.lsns[shard];
  return lsn === undefined
    ? undefined
    : backups.findLast((each) => mayServe(point, shard, each) && lsnOf(each.lsnStop) <= lsnOf(lsn));
}

/**
 * The point with backups that its shards still have; undefined: it has expired. If a backup is gone, damaged or of
 * another history, an earlier one serves. `backupsOf` gives undefined for a shard that can't be asked, whose label then
 * stays. Pure.
 */
export function withKeptBackups(
  point: Point,
  backupsOf: (shard: string) => readonly ListedBackup[] | undefined,
): Point | undefined {
  const backups: Record<string, string> = {};
  for (const [shard, named] of Object.entries(point.backups)) {
    const kept = backupsOf(shard);
    const label =
      kept === undefined || kept.some((each) => each.label === named && mayServe(point, shard, each))
        ? named
        : lastBackupBefore(point, shard, kept)?.label;
    if (label === undefined) {
      return undefined;
    }
    backups[shard] = label;
  }
  return { ...point, backups };
}
