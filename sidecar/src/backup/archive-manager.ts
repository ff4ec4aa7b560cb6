/**
 * The leader's work on the archive. It creates the stanza, watches waiting and failed segments, and finds and repairs
 * gaps. A node that no longer leads forgets all of this state.
 */
import { readFile, rm } from "node:fs/promises";
import type { BackupFailure } from "@quorate/backup/backup-failures.ts";
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import type { BackupPaths, LocalPostgres } from "@quorate/backup/pgbackrest-conf.ts";
import { emptyListing, type RepositoryInfo } from "@quorate/backup/repository-info.ts";
import { isSound } from "@quorate/backup/retention.ts";
import { defaultSegmentBytes, lsnOf, timelineOf } from "@quorate/backup/wal-archive.ts";
import { type Logger, type PostgresOwner, sendSignal, writeDurable } from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import { type BackupConfig, leastLimitBytes } from "@quorate/config/backup-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type { Alarms } from "./alarms.ts";
import type { WalSource } from "./archive-copies.ts";
import { DamagedSegments } from "./archive-damage.ts";
import {
  type CheckPlan,
  closesGap,
  type Gap,
  isCheckDue,
  noPlan,
  planAfterCheck,
  planAgain,
} from "./archive-gap.ts";
import { ArchiveSurvey, withoutBad } from "./archive-survey.ts";
import {
  type ArchiveState,
  localHistory,
  markReady,
  missingHistory,
  readArchiveState,
  repairArchive,
} from "./archive-watch.ts";
import { notWoken, wakeStep } from "./archiver-wake.ts";
import { ConflictWatch } from "./conflict-watch.ts";
import { lacksUpgrade } from "./repository-view.ts";
import { Restorable } from "./restorable.ts";
import { archiveSkippedHistories } from "./skipped-histories.ts";
import type { WalQueue } from "./wal-queue.ts";

export type ArchiveManagerOptions = {
  readonly config: BackupConfig;
  readonly stanza: string;
  readonly paths: BackupPaths;
  readonly postgres: LocalPostgres;
  readonly owner: PostgresOwner;
  readonly pgbackrest: Pgbackrest;
  /** Tells whether this node reaches the repository directly. Only then can it create the stanza. */
  readonly holdsRepository: boolean;
  /** The repository may be younger than the leader's timeline, so Postgres may not push its history file there. */
  readonly isLate?: boolean;
  /** The other nodes, for copies of damaged segments. */
  readonly walSources: () => Promise<WalSource[]>;
  /** There is a queue only if the node has several repositories. */
  readonly queue?: Pick<WalQueue, "names" | "seenThrough"> | undefined;
  /**
   * If this is for another repository, this is the manager of the first one, which repairs damaged segments for all.
   */
  readonly first?: ArchiveManager | undefined;
  readonly alarms: Alarms;
  readonly logger: Logger;
  readonly signal: AbortSignal;
};

/** The previous leader may only be cut off. A new leader gives it time to finish the push that it has begun. */
const settleMs = 10_000;
const lagAlarmMs = 300_000;
const stanzaTimeoutMs = 60_000;

function archiveCode({ code }: BackupFailure): BackupFailure["code"] {
  return code === "backup_failed" ? "archive_failed" : code;
}

/**
 * Returns how many segments may be marked at once. pgBackRest drops the oldest waiting segment whenever more than the
 * limit wait, even in a repository that works again. Half of the limit leaves room for what the leader writes
 * meanwhile.
 */
export function roomForRepair(limitBytes: number, waitingSegments: number): number {
  return Math.max(0, Math.floor(limitBytes / 2 / defaultSegmentBytes) - waitingSegments);
}

export class ArchiveManager {
  readonly #options: ArchiveManagerOptions;
  readonly #damage: DamagedSegments;
  readonly #conflicts: ConflictWatch;
  #state: ArchiveState | null = null;
  #plan: CheckPlan = noPlan;
  #restorable: Restorable | null = null;
  #survey = new ArchiveSurvey();
  /** The newest backup and the bad segments when the archive was checked last. */
  #checkedFor = "";
  #failed: { readonly error: unknown; readonly atMs: number } | null = null;
  #restorableFrom: string | null | undefined;
  #oldGap: string | null = null;
  #closing = false;
  #ledTerm = 0;
  #ledSinceMs = 0;
  #historyTerm = 0;
  #waking = notWoken;
  /** Whether the repository could be read when it was tried last. */
  #readable = true;

  constructor(options: ArchiveManagerOptions) {
    this.#options = options;
    const { postgres, owner, logger, walSources } = options;
    this.#conflicts = new ConflictWatch(options.alarms);
    this.#damage =
      options.first !== undefined
        ? options.first.#damage
        : new DamagedSegments({
            dataDirectory: postgres.dataDirectory,
            logger,
            surroundings: async () => {
              const [row] = await localQuery(postgres, "select pg_current_wal_flush_lsn()::text as lsn");
              const history = await localHistory(postgres.dataDirectory, this.#ledTerm);
              return { sources: await walSources(), history, endLsn: lsnOf(String(row?.["lsn"])) };
            },
            offer: async (segment) => {
              await markReady(postgres.dataDirectory, owner, segment);
              await this.#wakeArchiver();
            },
            changed: () => {
              this.#plan = { ...this.#plan, atMs: 0 };
            },
          });
  }

  get gap(): Gap | null {
    return this.#plan.gap;
  }

  /** Tells whether commits wait in the segment that is being written, or in a damaged one. */
  get waits(): boolean {
    return (this.#restorable?.closeAtMs ?? null) !== null || this.#damage.isSearching;
  }

  report(): BackupReport["archive"] {
    if (this.#state === null) {
      return null;
    }
    const { lastArchived, lastArchivedAtMs, waitingSegments, oldestWaitingAtMs } = this.#state;
    const iso = (ms: number | null): string | null => (ms === null ? null : new Date(ms).toISOString());
    return {
      lastArchived,
      lastArchivedAt: iso(lastArchivedAtMs),
      waitingSegments,
      waitingBytes: waitingSegments * defaultSegmentBytes,
      oldestWaitingAt: iso(oldestWaitingAtMs),
      gap: this.#plan.gap?.segment ?? null,
      oldGap: this.#oldGap,
      restorableFrom: this.#restorableFrom,
      restorable: this.#restorable?.newest ?? null,
    };
  }

  /** Call this when the node doesn't lead. */
  forget(): void {
    this.#state = null;
    this.#plan = noPlan;
    this.#restorable = null;
    this.#oldGap = null;
    this.#restorableFrom = undefined;
    this.#survey = new ArchiveSurvey();
    this.#failed = null;
    this.#ledTerm = 0;
    this.#damage.forget();
    this.#options.alarms.clear("archiver", "lag", "gap", "conflict");
  }

  /** Finds out which WAL waits to be archived, and why. This doesn't need the repository. */
  async look(status: NodeStatus, nowMs: number): Promise<void> {
    const { config, postgres, paths, alarms, pgbackrest } = this.#options;
    if (!this.#readable) {
      this.#waking = notWoken;
    }
    this.#readable = false;
    if (this.#ledTerm !== status.term) {
      this.#ledTerm = status.term;
      this.#ledSinceMs = nowMs;
      this.#restorable = new Restorable(config.archive.timeoutSeconds * 1000);
      this.#plan = { ...noPlan, atMs: nowMs + settleMs };
    }
    const ofPostgres = await readArchiveState(postgres, paths, () => pgbackrest.freeBytes());
    const state = (await this.#options.queue?.seenThrough(ofPostgres)) ?? ofPostgres;
    this.#state = state;
    if (this.#options.first === undefined) {
      void this.#damage.tend(nowMs);
    }
    if (state.commits?.term === status.term) {
      this.#restorable?.sampled(state.commits);
      this.#conflicts.judge(state.commits);
      if (!status.quiesced && state.commits.atMs >= (this.#restorable?.closeAtMs ?? Infinity)) {
        this.#closeSegment();
      }
    }
    if (state.dropped) {
      this.#plan = { ...this.#plan, atMs: Math.min(this.#plan.atMs, nowMs) };
    }
    const waitingBytes = state.waitingSegments * defaultSegmentBytes;
    // A segment with a date in the future has waited since the clock was set back, which is when `#ledSinceMs` was
    // renewed.
    const waitsSinceMs = state.oldestWaitingAtMs ?? nowMs;
    const lateMs = nowMs - (isInFuture(waitsSinceMs, nowMs) ? this.#ledSinceMs : waitsSinceMs);
    const { failure } = state;
    alarms.set(
      "archiver",
      state.waitingSegments > 0 && failure !== null ? { ...failure, code: archiveCode(failure) } : null,
    );
    const { alarmBytes, limitBytes } = config.archive;
    const lags = waitingBytes >= alarmBytes || lateMs > lagAlarmMs;
    alarms.set(
      "lag",
      lags
        ? {
            code: "archive_lagging",
            message: `${state.waitingSegments} WAL segments wait to be archived, the oldest for ${Math.round(lateMs / 1000)} s`,
            todo: `${limitBytes === undefined ? "when the disk is nearly full," : `beyond ${limitBytes} bytes`} WAL is dropped: fix the repository before that`,
          }
        : null,
    );
  }

  /**
   * archive_timeout is not enough: it starts again with each leader, and a checkpointer that fell asleep in recovery
   * ignores it until it wakes. Nobody waits for this statement, because it needs the quorum.
   */
  #closeSegment(): void {
    if (this.#closing) {
      return;
    }
    this.#closing = true;
    const { postgres, logger } = this.#options;
    void localQuery(postgres, "select pg_switch_wal()")
      .catch((error: unknown) => logger.warn({ err: error }, "backups: could not close the WAL segment"))
      .finally(() => {
        this.#closing = false;
      });
  }

  /** Does the work that needs a readable repository. It throws a BackupError. */
  async tend(status: NodeStatus, info: RepositoryInfo, nowMs: number): Promise<void> {
    await this.prepareRepository(info);
    await this.#offerHistory(status.term, info);
    const plan = this.#plan;
    const waitingSegments = this.#state?.waitingSegments ?? 0;
    const newest = info.kind === "ok" ? info.backups.findLast(isSound) : undefined;
    const settled = nowMs - this.#ledSinceMs > settleMs;
    const bad = (info.kind === "ok" ? info.verified?.badSegments : undefined) ?? [];
    const checkFor = [newest?.label ?? "", ...bad].join(" ");
    const isNew = checkFor !== this.#checkedFor;
    if (this.#failed !== null && Math.abs(nowMs - this.#failed.atMs) < settleMs) {
      throw this.#failed.error;
    }
    const archiveId = info.kind === "ok" ? info.archiveId : null;
    if (settled && (isNew || isCheckDue({ plan, waitingSegments, newest, nowMs }))) {
      await this.#repair(status, info, nowMs);
      this.#checkedFor = checkFor;
    }
    await this.#restorable?.follow(this.#state?.lastArchivedAtMs ?? null, async (directory) =>
      withoutBad(await this.#options.pgbackrest.listArchive(`${archiveId}/${directory}`), bad),
    );
    this.#readable = true;
    if (this.#state === null) {
      return;
    }
    const { state, wake } = wakeStep(this.#waking, this.#state, nowMs);
    this.#waking = state;
    if (wake) {
      await this.#wakeArchiver();
    }
  }

  /**
   * Offers the timeline's history file before the first backup ends, because no restore can begin without that file.
   */
  async #offerHistory(term: number, info: RepositoryInfo): Promise<void> {
    const { isLate = false, postgres, owner } = this.#options;
    if (!isLate || this.#historyTerm === term || (info.kind === "ok" && info.backups.length > 0)) {
      return;
    }
    const files = missingHistory(emptyListing, await localHistory(postgres.dataDirectory, term));
    await repairArchive(postgres.dataDirectory, owner, files, 1);
    await this.#wakeArchiver();
    this.#historyTerm = term;
  }

  /** Every process of Postgres looks for work when it gets SIGUSR1. */
  async #wakeArchiver(): Promise<void> {
    const sql = "select pid from pg_stat_activity where backend_type = 'archiver'";
    for (const { pid } of await localQuery(this.#options.postgres, sql)) {
      sendSignal(Number(pid), "SIGUSR1");
    }
  }

  /**
   * Makes sure that the repository has this cluster's stanza, without which nothing is pushed. The leader calls this,
   * and so does the node that holds the repository.
   */
  async prepareRepository(info: RepositoryInfo): Promise<void> {
    const { paths, holdsRepository, postgres } = this.#options;
    const ready = (await readFile(paths.readyFile, "utf8").catch(() => null)) !== null;
    const isUpgraded = lacksUpgrade(info, postgres.dataDirectory);
    if (info.kind === "absent" || isUpgraded) {
      if (holdsRepository) {
        await this.makeStanza(isUpgraded ? "stanza-upgrade" : "stanza-create");
      } else if (ready) {
        await rm(paths.readyFile, { force: true });
      }
    } else if (!ready) {
      await writeDurable(paths.readyFile, "", { mode: 0o644 });
    }
  }

  async makeStanza(command: "stanza-create" | "stanza-upgrade" = "stanza-create"): Promise<void> {
    const { paths, pgbackrest, signal, logger, stanza } = this.#options;
    await rm(paths.readyFile, { force: true });
    await pgbackrest.command("preparing the repository", ["--no-online", command], {
      timeoutMs: stanzaTimeoutMs,
      signal,
    });
    await writeDurable(paths.readyFile, "", { mode: 0o644 });
    logger.info({ stanza }, "the repository is ready for this cluster");
  }

  async #repair(status: NodeStatus, info: RepositoryInfo, nowMs: number): Promise<void> {
    const { pgbackrest, postgres, owner, config, alarms, logger } = this.#options;
    const history = await localHistory(postgres.dataDirectory, status.term);
    // The queue is read before the listing. Otherwise a segment that leaves the queue in between would be in neither.
    const queued = new Set(await this.#options.queue?.names());
    const fail = (error: unknown): never => {
      this.#failed = { error, atMs: nowMs };
      throw error;
    };
    if (info.kind === "ok" && info.archiveId !== null && !lacksUpgrade(info, postgres.dataDirectory)) {
      await this.#conflicts.list(pgbackrest, info.archiveId, history).catch(fail);
    }
    const found = await this.#survey.check(pgbackrest, info, history, status.commitLsn).catch(fail);
    const before = this.#plan;
    this.#restorable?.checked(
      found === null ? [] : [found.newest],
      found?.listing ?? emptyListing,
      history,
      found?.seenUntil,
    );
    if (found === null) {
      this.#restorableFrom = undefined;
      this.#plan = planAgain(before, nowMs);
      return;
    }
    const { newest, oldestWhole, absent, bad } = found;
    this.#restorableFrom = oldestWhole === undefined ? null : new Date(oldestWhole.stoppedAtMs).toISOString();
    const room = roomForRepair(
      config.archive.limitBytes ?? leastLimitBytes,
      this.#state?.waitingSegments ?? 0,
    );
    // pgBackRest wouldn't take a segment again that it has already, however bad its copy is.
    const pushable = absent.filter(
      (name) => !bad.has(name) && !queued.has(name) && this.#damage.stateOf(name) === undefined,
    );
    const {
      marked,
      waiting,
      lost: notHere,
    } = await repairArchive(postgres.dataDirectory, owner, pushable, room);
    const unrepairable = new Set([...bad, ...notHere]);
    const gone = absent.filter((name) => unrepairable.has(name) || this.#damage.stateOf(name) === "lost");
    // Nothing brings back what is lost before the newest backup, so it asks for no further backup or check.
    const old = new Set(gone.filter((segment) => closesGap(newest, { segment })));
    const missing = absent.filter((name) => !old.has(name));
    const lost = gone.filter((name) => !old.has(name));
    this.#oldGap = [...old][0] ?? null;
    this.#plan = planAfterCheck({ before, missing, lost, nowMs, settleMs });
    if (marked.length > 0) {
      logger.info(
        { segments: marked.slice(0, 20), waiting: waiting.length },
        "archived segments that an earlier leader had left out",
      );
      await this.#wakeArchiver();
    }
    await archiveSkippedHistories({
      pgbackrest,
      dataDirectory: postgres.dataDirectory,
      scratch: this.#options.paths.root,
      owner,
      history,
      archived: found.listing.histories,
      since: timelineOf((oldestWhole ?? newest).walStart),
    }).catch((error: unknown) => logger.warn({ err: error }, "backups: could not archive a history file"));
    const [first] = lost;
    if (first === undefined) {
      alarms.clear("gap");
      return;
    }
    const more = lost.length > 1 ? ` and ${lost.length - 1} more segments` : "";
    const why =
      this.#damage.stateOf(first) === "lost" ? ": it is damaged, and no node has given a sound copy" : "";
    alarms.set("gap", {
      code: "archive_gap",
      message: `the archive lacks ${first}${more}${why}`,
      todo: "a new backup is being made; you can't restore to moments between the gap and the end of that backup",
    });
  }
}
