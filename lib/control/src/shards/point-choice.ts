/** What a restore of all shards goes to: a common restore point, or a moment between two of them. */
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { timeOfPoint } from "@quorate/backup/common-point.ts";
import { backupErrors } from "@quorate/backup/error-codes.ts";
import { timelineAt } from "@quorate/backup/point-files.ts";
import { lsnOf } from "@quorate/backup/wal-archive.ts";
import { formatMoment, parseMoment } from "@quorate/common";
import {
  momentInName,
  nameOfMoment,
  type Point,
  type PointQuery,
  type ShardCut,
} from "@quorate/config/restore-points.ts";
import { isNumbered } from "@quorate/config/topology.ts";
import { eraOf } from "@quorate/consensus";
import { type ShardAtPoint, shardsBetween } from "@quorate/sharding/cut.ts";
import { cliErrors } from "../error-codes.ts";
import { warn } from "../report.ts";
import { restorablePoints, type ShardBackups } from "./point-list.ts";

export type Between = { readonly micros: bigint; readonly before: Point; readonly after: Point };

type Window =
  ({ readonly kind: "between" } & Between) | { readonly kind: "alone"; readonly target: ShardCut["target"] };

/** With `window` it is no point. The name of a moment says when, so each machine of a restore finds the same. */
export type Goal = Point & { readonly window?: Window };

/** The very newest may have a shard whose backups are gone. */
const candidates = 10;
/** Commands make points in a row. */
const laterCandidates = 5;
/** pgBackRest cuts the end of a backup to whole seconds. */
const backupEndMs = 1_000;

/** Undefined: the target is no moment. */
export function microsOf(target: ReplayTarget): bigint | undefined {
  return target.kind === "name"
    ? momentInName(target.name)
    : target.kind === "time"
      ? parseMoment(target.time)
      : undefined;
}

export function queryFor(target: ReplayTarget): PointQuery | undefined {
  const micros = microsOf(target);
  if (micros !== undefined) {
    return { untilMs: Number(micros) / 1_000, count: candidates, later: laterCandidates };
  }
  return target.kind === "name"
    ? { name: target.name }
    : target.kind === "lsn"
      ? undefined
      : { count: candidates };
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

/** Undefined: the point says nothing about the logs. */
function shardsAt(point: Point): Record<string, ShardAtPoint> | undefined {
  const { logs, lsns } = point;
  const shards = Object.entries(logs).map(([name, log]) => [
    name,
    { ...log, lsn: lsnOf(lsns[name] ?? ""), era: eraOf(timelineAt(point, name) ?? 0) },
  ]);
  return shards.length === 0 ? undefined : Object.fromEntries(shards);
}

/** The shards on which a recovery or a promotion lies between the two points. Pure. */
export const recoveredBetween = (before: Point, after: Point): string[] =>
  Object.keys(before.backups).filter((shard) => {
    const [first, last] = [timelineAt(before, shard), timelineAt(after, shard)];
    return first !== undefined && last !== undefined && eraOf(first) < eraOf(last);
  });

const momentAt = (micros: bigint): Omit<Point, "backups"> => ({
  name: nameOfMoment(micros),
  at: new Date(Number(micros / 1_000n)).toISOString(),
  decided: [],
  lsns: {},
  segments: {},
  snapshots: {},
  logs: {},
  places: {},
});

/** A point lacks what is committed while it is written. So one that was begun after the moment is better. Pure. */
function between(before: Point, later: readonly Point[], micros: bigint): Goal | undefined {
  const best = later.findIndex(({ name }) => (timeOfPoint(name) ?? 0) > Number(micros) / 1_000);
  for (const after of later.slice(0, best < 0 ? undefined : best + 1).toReversed()) {
    const [first, last] = [shardsAt(before), shardsAt(after)];
    const shards = first && last && shardsBetween(first, last);
    if (shards !== undefined && before.switches === after.switches) {
      const backups = Object.entries(before.backups).filter(([shard]) => shards.includes(shard));
      const window = { kind: "between", micros, before, after } as const;
      return { ...momentAt(micros), backups: Object.fromEntries(backups), places: before.places, window };
    }
  }
  return undefined;
}

const hasOnlyHome = ({ backups }: Point): boolean => Object.keys(backups).length === 1;

/**
 * Before the first point and after the last one, home may have been the only shard. Then it is restored like one cluster.
 * The copy's own map shows whether home really had all rows (cut-copy.ts). Without `micros`: all of its archive.
 */
async function homeAlone(from: ShardBackups, nearest: Point, micros?: bigint): Promise<Goal | undefined> {
  const [home = ""] = Object.keys(nearest.backups);
  const untilMs = micros === undefined ? Number.POSITIVE_INFINITY : Number(micros) / 1_000;
  const usable = (await from.backupsOf(home, nearest))?.filter(
    ({ damaged, stoppedAtMs }) => !damaged && stoppedAtMs + backupEndMs <= untilMs,
  );
  // An abandoned backup would decide the history, whatever the moment is.
  const backup = usable?.findLast(({ abandoned }) => abandoned !== true) ?? usable?.at(-1);
  const target =
    micros === undefined
      ? ({ kind: "latest" } as const)
      : ({ kind: "time", time: formatMoment(micros) } as const);
  return (
    backup && {
      ...(micros === undefined ? nearest : momentAt(micros)),
      backups: { [home]: backup.label },
      window: { kind: "alone", target },
    }
  );
}

/** A cluster that began with shards has numbered them all. */
function mayHaveGrown({ backups, logs }: Point): boolean {
  const [home = "", ...others] = Object.keys(backups);
  return !isNumbered(home) || others.every((shard) => logs[shard]?.isEmpty);
}

async function noGoal(from: ShardBackups, target: ReplayTarget, micros: bigint | undefined): Promise<Error> {
  const newest =
    target.kind === "latest" ? undefined : (await restorablePoints(from, { count: candidates })).at(-1);
  const problem =
    newest === undefined
      ? "the backups have no restore point of all shards"
      : micros !== undefined
        ? `no restore point of all shards is as old as ${formatMoment(micros)}`
        : "that is not a restore point of all shards, or its backups have expired";
  const instead =
    newest === undefined
      ? 'While all shards run, "quorate backup now" makes one'
      : `Use one from "quorate backup list", or a later moment. The newest is --to-name ${newest.name}`;
  return cliErrors.error(
    "wrong_shard",
    `${problem}, and any other copy could have half of a transaction. ${instead}. With --shard you get one shard's rows of any moment`,
  );
}

/** `nearest`: the points that can be restored instead. */
export function unreachable(micros: bigint, why: string, nearest: readonly Point[]): Error {
  const options = nearest.map(({ name, at }) => `--to-name ${name} for ${at}`);
  return backupErrors.error(
    "nothing_to_restore",
    `the shards can't be restored to ${formatMoment(micros)}: ${why}. Use ${options.join(", or ")}`,
  );
}

async function goalAt(
  from: ShardBackups,
  points: readonly Point[],
  micros: bigint,
): Promise<Goal | undefined> {
  const earlier = points.filter(({ at }) => Date.parse(at) <= Number(micros) / 1_000);
  const later = points.slice(earlier.length);
  const before = await newestWithWal(from, earlier);
  if (before === undefined) {
    return later[0] && mayHaveGrown(later[0]) ? homeAlone(from, later[0], micros) : undefined;
  }
  const goal =
    later.length === 0 && hasOnlyHome(before)
      ? await homeAlone(from, before, micros)
      : before === earlier.at(-1)
        ? between(before, later, micros)
        : undefined;
  if (goal !== undefined || Date.parse(before.at) === Number(micros / 1_000n)) {
    return goal ?? before;
  }
  const [after] = later;
  const recovered = after === undefined ? [] : recoveredBetween(before, after);
  const why =
    recovered.length > 0
      ? `a recovery or a promotion of ${recovered.join(", ")} lies between the restore points around that moment`
      : after !== undefined
        ? "no consistent state can be found between the restore points around that moment"
        : Number(micros) / 1_000 > Date.now()
          ? "that moment is in the future, so check its date and time zone"
          : "the backups have no later restore point of all shards";
  throw unreachable(micros, why, after === undefined ? [before] : [before, after]);
}

async function latestGoal(from: ShardBackups, points: readonly Point[]): Promise<Goal | undefined> {
  await from.refuseSuperseded?.();
  const point = await newestWithWal(from, points);
  const alone =
    point === points.at(-1) && point && hasOnlyHome(point) ? await homeAlone(from, point) : undefined;
  if (point !== undefined && alone === undefined) {
    warn(`The newest restore point of all shards is ${point.name}. Commits after ${point.at} are not in it.`);
  }
  return alone ?? point;
}

/** The named point, the newest one, or the moment. If the moment can't be reached, the error names the nearest points. */
export async function choosePoint(from: ShardBackups, target: ReplayTarget): Promise<Goal> {
  if (target.kind === "lsn") {
    throw cliErrors.error(
      "wrong_shard",
      "--to-lsn needs --shard, because each shard has its own WAL. For all shards together use --to-time or --to-name",
    );
  }
  if (target.timeline !== undefined) {
    throw cliErrors.error(
      "wrong_shard",
      "--timeline needs --shard, because each shard has its own timelines. For all shards together, the restore point or the moment decides the history",
    );
  }
  const [query, micros] = [queryFor(target), microsOf(target)];
  const points = query === undefined ? [] : await restorablePoints(from, query);
  const goal =
    micros !== undefined
      ? await goalAt(from, points, micros)
      : target.kind === "name"
        ? points.at(-1)
        : await latestGoal(from, points);
  if (goal === undefined) {
    throw await noGoal(from, target, micros);
  }
  return goal;
}

/** After "to". */
export function describeGoal({ name, at, window }: Goal): string {
  if (window === undefined) {
    return `the restore point ${name} of ${at}`;
  }
  return window.kind === "alone" && window.target.kind === "latest"
    ? "the end of the archive"
    : `the moment ${at}`;
}
