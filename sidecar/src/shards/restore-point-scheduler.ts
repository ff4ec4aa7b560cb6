/** While this node leads home: makes a common restore point whenever something was written, and lists all in the repository. */
import {
  Connections,
  makeCommonPoint,
  type ShardLeader,
  snapshotSql,
  timeOfPoint,
} from "@quorate/backup/common-point.ts";
import { backupErrors } from "@quorate/backup/error-codes.ts";
import { findPoints } from "@quorate/backup/point-files.ts";
import { defaultSegmentBytes, lsnOf } from "@quorate/backup/wal-archive.ts";
import { codeOf, messageOf, sleep } from "@quorate/common";
import { isStepBack } from "@quorate/common/wrong-clocks.ts";
import { repositoryPlace } from "@quorate/config/cluster-backup.ts";
import type { Point, PointState } from "@quorate/config/restore-points.ts";
import type { Lister } from "./point-lister.ts";

/** `lasts` means that waiting won't help: the shard's leader has given the WAL up, or it has no sound backup. */
export type Lack = { readonly problem: string; readonly lasts: boolean };

export interface PointShards {
  /** Throws unless the shard has a leader, a backup and a whole archive. */
  leaderOf(shard: string): Promise<ShardLeader>;
  /** Returns the shard's `backup` section without its secrets. */
  placeOf(shard: string): Promise<Record<string, unknown>>;
  /** Returns undefined if the shard's archive reaches the point, or if it runs a release that can't tell. */
  lackOf(shard: string, point: Point): Promise<Lack | undefined>;
  list(shard: string, point: Point): Promise<unknown>;
}

export type RestorePointSchedulerOptions = {
  readonly home: string;
  readonly shards: PointShards;
  readonly lister: Lister;
  /** No other shard is listed. */
  readonly isAlone: () => boolean;
  readonly intervalMs: number;
  readonly signal: AbortSignal;
};

/** `lsn` says how far the shard's WAL is written. */
export type SeenShard = {
  readonly shard: string;
  readonly snapshot: string;
  readonly backup: string;
  readonly lsn: string;
};

/** A new backup needs a point, too. Otherwise the last point of an idle cluster would expire with its backups. Pure. */
const hasChanged = ({ snapshots, backups }: Point, { shard, snapshot, backup }: SeenShard): boolean =>
  snapshot !== snapshots[shard] || backup > (backups[shard] ?? "");

/** The point has ended its own segment. So this is about the one after that. */
function hasEndedSegment({ lsns }: Point, { shard, lsn }: SeenShard): boolean {
  const numberOf = (text: string): bigint => lsnOf(text) / BigInt(defaultSegmentBytes);
  return numberOf(lsn) >= numberOf(lsns[shard] ?? lsn) + 2n;
}

/**
 * No restore of all shards goes beyond the newest point. So the next one doesn't wait for the interval once the archives
 * have a later moment: when each shard that has changed has ended a segment. Pure.
 */
export function nextPoint(
  newest: Point,
  seen: readonly SeenShard[],
  isIntervalOver: boolean,
): "now" | "later" | "needless" {
  const changed = seen.filter((each) => hasChanged(newest, each));
  if (changed.length === 0) {
    return "needless";
  }
  return isIntervalOver || changed.every((each) => hasEndedSegment(newest, each)) ? "now" : "later";
}

/** An archive that lags still gets points, though fewer. */
const archiveWaitMs = 600_000;
const maxTries = 2;
/** A new leader archives what the last one has left out after 10 s. */
const repairWaitMs = 15_000;
const repairPollMs = 1_000;
/** The points among which one before a gap is looked for. */
const maxEarlier = 1_000;
const idlePollMs = 1_000;
const segmentPollMs = 10_000;

export class RestorePointScheduler {
  readonly #options: RestorePointSchedulerOptions;
  #beganMs = Date.now();
  #turns: Promise<unknown> = Promise.resolve();
  #hasRead = false;
  /** This time is by `performance.now()`. */
  #intervalEndMs = 0;
  #newest: Point | undefined;
  #completeUntilMs = 0;
  #problem: string | null = null;

  constructor(options: RestorePointSchedulerOptions) {
    this.#options = options;
  }

  /**
   * The backups of an only shard reach any moment. But if its repository has a point, a restore without the cluster goes
   * to the newest one. So that must not stay one from before the last other shard was removed.
   */
  get isNeeded(): boolean {
    return this.#newest !== undefined || !this.#options.isAlone();
  }

  /** Its time is from a clock that was ahead. The next point replaces it, although that is dated earlier. */
  get #isMisdated(): boolean {
    return this.#newest !== undefined && isStepBack(Date.parse(this.#newest.at), Date.now());
  }

  get state(): PointState {
    const newest = this.#newest;
    return {
      newest: newest === undefined ? null : { name: newest.name, at: newest.at },
      completeUntil:
        newest === undefined || this.#completeUntilMs === 0
          ? null
          : new Date(this.#completeUntilMs).toISOString(),
      ageSeconds: Math.max(0, Math.round((Date.now() - (this.#completeUntilMs || this.#beganMs)) / 1_000)),
      problem: this.#problem,
    };
  }

  /** Returns whether the newest point has all commits of all shards. */
  async isComplete(): Promise<boolean> {
    return (await this.#nextPoint(true)) === "needless";
  }

  /** Returns the pause before the next turn. An urgent one doesn't wait for the end of the interval. */
  turn(isUrgent = false): Promise<number> {
    const turn = this.#turns.then(() => this.#turn(isUrgent));
    this.#turns = turn.catch(() => undefined);
    return turn;
  }

  async #turn(isUrgent: boolean): Promise<number> {
    const { home, shards, lister, isAlone, intervalMs, signal } = this.#options;
    const startedMs = Date.now();
    try {
      if (!this.#hasRead) {
        // A list that can't be read must not keep new points from being made.
        const [newest] = await findPoints(lister.repository, { count: 1 }, true).catch((error: unknown) =>
          isAlone() ? Promise.reject(error) : [],
        );
        this.#hasRead = true;
        this.#note(newest);
      }
      this.#beganMs = Math.min(this.#beganMs, startedMs);
      if (isStepBack(this.#completeUntilMs, Date.now())) {
        this.#completeUntilMs = 0;
      }
      await this.#forgetIfMoved();
      if (!this.isNeeded) {
        [this.#beganMs, this.#completeUntilMs, this.#problem] = [startedMs, 0, null];
        return idlePollMs;
      }
      const isIntervalOver = isUrgent || performance.now() >= this.#intervalEndMs;
      const next = await this.#nextPoint(isIntervalOver);
      if (next === "now") {
        this.#intervalEndMs = 0;
        const leaderOf = (shard: string) => shards.leaderOf(shard);
        await this.keep(await makeCommonPoint({ home, leaderOf, maxTries, archiveWaitMs, signal }));
      } else if (next === "needless") {
        this.#completeUntilMs = Math.max(this.#completeUntilMs, startedMs);
      }
      if (isIntervalOver || next === "now") {
        const leftMs = Math.min(intervalMs, Math.max(intervalMs / 4, startedMs + intervalMs - Date.now()));
        this.#intervalEndMs = performance.now() + leftMs;
      }
      this.#problem = null;
    } catch (error) {
      this.#problem = messageOf(error);
      if (codeOf(error) === "archive_gap" || codeOf(error) === "nothing_to_restore") {
        await this.#forgetLost().catch(() => undefined); // the next turn tries again
      }
      throw error;
    }
    // A timer may fire a millisecond early.
    return Math.min(segmentPollMs, Math.max(0, this.#intervalEndMs - performance.now()) + 2);
  }

  /**
   * Lists a point, which may also be one that a command has made. Home's list comes first, so that no shard lets a
   * backup expire that home needs.
   */
  async keep(made: Point): Promise<void> {
    const { home, shards, lister } = this.#options;
    const names = Object.keys(made.backups);
    await Promise.all(names.map((shard) => this.#needWal(shard, made)));
    const asked = names.map(async (shard) => [shard, await shards.placeOf(shard)] as const);
    const places = (await Promise.allSettled(asked)).flatMap((each) => ("value" in each ? [each.value] : []));
    const point = { ...made, places: Object.fromEntries(places) };
    await lister.list(point);
    this.#note(point);
    this.#problem = null;
    await Promise.allSettled(
      names.filter((shard) => shard !== home).map((shard) => shards.list(shard, made)),
    );
  }

  async #needWal(shard: string, point: Point): Promise<void> {
    const { shards, signal } = this.#options;
    const deadlineMs = performance.now() + repairWaitMs;
    for (;;) {
      const lack = await shards.lackOf(shard, point);
      if (lack === undefined) {
        return;
      }
      if (lack.lasts || performance.now() >= deadlineMs) {
        throw backupErrors.error("no_restore_point", `no restore point was made, because ${lack.problem}`);
      }
      await sleep(repairPollMs, signal);
    }
  }

  #note(point: Point | undefined): void {
    if (point !== undefined && (this.#isMisdated || point.at >= (this.#newest?.at ?? ""))) {
      this.#newest = point;
      this.#completeUntilMs = Math.max(this.#completeUntilMs, timeOfPoint(point.name) ?? 0);
    }
  }

  /** A shard has lost WAL or its backups, perhaps from before the newest point. Then an earlier one is the newest. */
  async #forgetLost(): Promise<void> {
    const { shards, lister } = this.#options;
    const isLost = async (point: Point): Promise<boolean> => {
      const lacks = await Promise.all(Object.keys(point.backups).map((shard) => shards.lackOf(shard, point)));
      return lacks.some((lack) => lack?.lasts === true);
    };
    const lost = this.#newest;
    if (lost === undefined || !(await isLost(lost))) {
      return;
    }
    const untilMs = Date.parse(lost.at) - 1;
    const earlier = await findPoints(lister.repository, { untilMs, count: maxEarlier }, true).catch(() => []);
    let [whole, broken] = [-1, earlier.length];
    while (broken - whole > 1) {
      const middle = (whole + broken) >> 1;
      [whole, broken] = (await isLost(earlier[middle] as Point)) ? [whole, middle] : [middle, broken];
    }
    if (this.#newest === lost) {
      this.#newest = undefined;
      this.#completeUntilMs = 0;
      this.#note(earlier[whole]);
    }
  }

  /** A point needs each shard's backup from that time. A shard that has moved has left it in its former repository. */
  async #forgetIfMoved(): Promise<void> {
    const hasMoved = async ([shard, then]: [string, Record<string, unknown>]): Promise<boolean> => {
      const now = await this.#options.shards.placeOf(shard).catch(() => then);
      return repositoryPlace(now, shard) !== repositoryPlace(then, shard);
    };
    if ((await Promise.all(Object.entries(this.#newest?.places ?? {}).map(hasMoved))).includes(true)) {
      this.#newest = undefined;
    }
  }

  /** Home is asked first: a shard that comes or goes is a write there. */
  async #nextPoint(isIntervalOver: boolean): Promise<ReturnType<typeof nextPoint>> {
    const { home, shards } = this.#options;
    const newest = this.#newest;
    using connections = new Connections();
    const look = async (shard: string): Promise<SeenShard> => {
      const { server, backup } = await shards.leaderOf(shard);
      // A suspension asks while the leaders hold new transactions.
      const { rows } = await (await connections.open(server, "postgres", "-c quorate.control=on")).query(
        `${snapshotSql}, pg_current_wal_lsn()::text as lsn`,
      );
      return { shard, backup, ...rows[0] };
    };
    if (newest === undefined || this.#isMisdated) {
      return "now";
    }
    const own = await look(home);
    const byHome = nextPoint(newest, [own], isIntervalOver);
    if (byHome === "later" || (byHome === "now" && isIntervalOver)) {
      return byHome;
    }
    const others = Object.keys(newest.backups).filter((shard) => shard !== home);
    const seen = await Promise.all(others.map(look)).catch((error: unknown) =>
      byHome === "now" ? [] : Promise.reject(error),
    );
    return nextPoint(newest, [own, ...seen], isIntervalOver);
  }
}
