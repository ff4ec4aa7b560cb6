/** Begins the backups and checks that are due when it is this node's turn (backup-schedule.ts, backup-turn.ts). */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import {
  type BackupWork,
  runBackup,
  runRestoreTest,
  runScheduledVerify,
} from "@quorate/backup/backup-work.ts";
import { isBeingNoted } from "@quorate/backup/bad-pages.ts";
import { nameTimeline } from "@quorate/backup/name-timeline.ts";
import type { LocalPostgres, RemotePostgres } from "@quorate/backup/pgbackrest-conf.ts";
import { placeOf } from "@quorate/backup/place.ts";
import { damagedAttempts, typeToMake } from "@quorate/backup/retention.ts";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import { type BackupConfig, neverRuns } from "@quorate/config/backup-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type { Alarms } from "./alarms.ts";
import type { ArchiveManager } from "./archive-manager.ts";
import type { BackupRunner } from "./backup-runner.ts";
import {
  ageAlarm,
  type Due,
  datedBackups,
  dueBackup,
  isMadeGood,
  isTaskDue,
  nextRunMs,
} from "./backup-schedule.ts";
import {
  type Attempts,
  backupTurn,
  byDamage,
  FirstSeen,
  noAttempts,
  retryAtMs,
  type Turn,
} from "./backup-turn.ts";
import { checkpointOn, type Peers, peerAddresses } from "./peers.ts";
import type { RepositoryView } from "./repository-view.ts";
import { gapOfLeader, leaderAheadMs, newestRun, seenNodes, streamsFrom, takesTurns } from "./seen-nodes.ts";
import type { Task, TaskMemory, TaskResult } from "./task-memory.ts";

type Options = {
  readonly config: BackupWork["config"];
  readonly postgres: LocalPostgres;
  readonly peers: Pick<Peers, "ask">;
  readonly repository: RepositoryView;
  readonly archive: Pick<ArchiveManager, "gap">;
  readonly alarms: Alarms;
  readonly runner: BackupRunner;
  readonly memory: TaskMemory;
  readonly clock: () => number;
  /** Returns false while a restore test of another repository uses this node's space. */
  readonly mayTest?: (() => boolean) | undefined;
};

const alarmCodes = { restoreTest: "restore_test_failed", verify: "verify_failed" } as const;

/** Says whose files a backup copies, and which other node takes part. */
type Source = {
  readonly from: string;
  readonly other: RemotePostgres | "self";
  readonly fromLeader?: boolean;
};

export class BackupDuties {
  readonly #options: Options;
  readonly #backup: BackupConfig;
  #firstSeen = new FirstSeen();
  readonly #tasks: Record<Task, BackupReport[Task]> = { restoreTest: null, verify: null };
  #seen: readonly NodeStatus[] = [];
  #term = 0;
  #startedAtMs: number;
  #leaderAheadMs = 0;
  #lastRun: BackupReport["lastRun"] = null;

  constructor(options: Options) {
    this.#options = options;
    this.#backup = options.config.backup;
    this.#startedAtMs = options.clock();
  }

  /** Takes up the results from before a restart. */
  async recall(): Promise<void> {
    const stored = await this.#options.memory.load();
    const nowMs = this.#options.clock();
    for (const task of ["restoreTest", "verify"] as const) {
      const [result, cron] = [stored[task], this.#backup[task]];
      // A task that has been switched off could never end its alarm.
      if (result === undefined || cron === null || neverRuns(cron)) {
        continue;
      }
      // A success with a wrong date would hide the failures that came after it.
      if (!(result.ok && isInFuture(Date.parse(result.at), nowMs))) {
        this.#noteResult(task, result);
      }
    }
    this.clockWasSetBack(nowMs); // as it may have been while the sidecar was down
  }

  #noteResult(task: Task, { problem, ...run }: TaskResult): void {
    this.#tasks[task] = run;
    this.#options.alarms.set(task, problem === null ? null : { ...problem, code: alarmCodes[task] });
  }

  /** Moves the times of this node's earlier work to the present, because they would now lie in the future. */
  clockWasSetBack(nowMs: number): void {
    const at = new Date(nowMs).toISOString();
    const redated = <Run extends { at: string }>(run: Run | null): Run | null =>
      run !== null && run.at > at ? { ...run, at, began: at } : run;
    this.#lastRun = redated(this.#lastRun);
    this.#tasks.restoreTest = redated(this.#tasks.restoreTest);
    this.#tasks.verify = redated(this.#tasks.verify);
    this.#startedAtMs = Math.min(this.#startedAtMs, nowMs);
    this.#firstSeen = new FirstSeen();
    this.#leaderAheadMs = 0;
  }

  report(): Pick<BackupReport, "lastRun" | Task> {
    return { lastRun: this.#lastRun, ...this.#tasks };
  }

  /** What the peers said when they were last asked. */
  get seen(): readonly NodeStatus[] {
    return this.#seen;
  }

  async askPeers(own: NodeStatus): Promise<readonly NodeStatus[]> {
    this.#seen = await this.#options.peers.ask(own);
    // Backups are dated by the leader's clock. By another one, each of them could seem overdue, or made in the future.
    this.#leaderAheadMs =
      own.state === "leader" ? 0 : (leaderAheadMs(this.#seen, this.#options.clock()) ?? this.#leaderAheadMs);
    return this.#seen;
  }

  /**
   * Call this if the node whose turn it is can't begin now. That is no reason for the next node, or the leader, to
   * take over.
   */
  restartTurns(): void {
    this.#firstSeen.atMs("backup", null, 0);
  }

  isDue(nowMs: number): boolean {
    const isDue = (task: Task) => isTaskDue(this.#backup[task], this.#lastMs(task), this.#startedAtMs, nowMs);
    return this.#wantsBackup(nowMs) || isDue("restoreTest") || isDue("verify");
  }

  /**
   * Until their first run, the schedules of restore tests and verifications count from each sidecar's own start. So
   * one may be due only on a node that can never get its turn, and that must not keep the cluster awake.
   */
  keepsAwake(own: NodeStatus | undefined, nowMs: number): boolean {
    const checks = own !== undefined && takesTurns(own, this.#seen, this.#exclusive);
    return checks ? this.isDue(nowMs) : this.#wantsBackup(nowMs);
  }

  /**
   * Raises the alarm for a backup that is too old, and clears the alarms of work that another node has since done
   * successfully.
   */
  judge(nowMs: number): void {
    const { repository, alarms, memory } = this.#options;
    const leaderMs = nowMs + this.#leaderAheadMs;
    const newest = datedBackups(repository.sound, leaderMs).at(-1);
    alarms.set("age", ageAlarm(this.#backup.schedule, repository.sound, leaderMs));
    if (newest !== undefined && isMadeGood(this.#lastRun, newest)) {
      alarms.clear("backup");
    }
    for (const task of ["restoreTest", "verify"] as const) {
      if (alarms.has(task) && this.#lastOf(task)?.ok === true) {
        alarms.clear(task);
        memory.store(task, undefined);
      }
    }
  }

  async decide(status: NodeStatus, nowMs: number): Promise<void> {
    const { repository, postgres } = this.#options;
    this.#term = status.term;
    let due = this.#due(nowMs);
    let turn = this.#turn(status, due, nowMs);
    if (turn.kind === "run") {
      // The last look at the repository may be half a minute old. Another node may have made the backup since.
      await this.askPeers(status);
      await repository.look();
      due = this.#due(nowMs);
      turn = this.#turn(status, due, nowMs);
    }
    if (due !== null && status.state === "leader") {
      await nameTimeline(postgres, status.term);
    }
    if (due !== null && turn.kind === "run") {
      this.#beginBackup(due, status);
    } else if (!this.#wantsBackup(nowMs) && repository.sound.length > 0) {
      this.#decideTasks(status, nowMs);
    }
  }

  /** Whether the repository is within reach of one node only. */
  get #exclusive(): boolean {
    const { repository } = this.#backup;
    return repository.type === "posix" && repository.host !== undefined;
  }

  #due(ownMs: number): Due | null {
    const nowMs = ownMs + this.#leaderAheadMs;
    const { archive, repository } = this.#options;
    const newest = repository.backups.at(-1);
    if (newest !== undefined && isBeingNoted(newest, nowMs)) {
      return null;
    }
    const gap = archive.gap ?? gapOfLeader(this.#seen);
    return dueBackup({
      schedule: this.#backup.schedule,
      backups: repository.backups,
      nowMs,
      gap,
      term: this.#term,
    });
  }

  get #attempts(): Attempts {
    const { backups } = this.#options.repository;
    const nodes = damagedAttempts(backups);
    const endedAtMs = (backups.at(-1)?.stoppedAtMs ?? 0) - this.#leaderAheadMs;
    return nodes.length === 0
      ? noAttempts
      : { nodes, endedAtMs: isInFuture(endedAtMs, this.#options.clock()) ? 0 : endedAtMs };
  }

  /**
   * The wait after damaged backups may last a day. Meanwhile no backup counts as wanted, so that the cluster can
   * verify its backups and be suspended.
   */
  #wantsBackup(nowMs: number): boolean {
    return (
      this.#due(nowMs) !== null && nowMs >= retryAtMs(this.#attempts, this.#backup.takeoverSeconds * 1000)
    );
  }

  #lastOf(task: Task): BackupReport[Task] {
    return newestRun(task, this.#tasks[task], this.#seen, this.#options.clock());
  }

  #lastMs(task: Task): number | null {
    const at = this.#lastOf(task)?.at;
    return at === undefined ? null : Date.parse(at);
  }

  #beginBackup(due: Due, status: NodeStatus): void {
    const { runner, repository, alarms } = this.#options;
    const source = this.#source(status);
    if (source === undefined) {
      return;
    }
    const { other, ...from } = source;
    const type = typeToMake(due.type, repository.backups);
    const peers = peerAddresses(status.ruleset?.text);
    runner.begin({
      what: `${type} backup`,
      row: "backup",
      reason: due.reason,
      run: (work) =>
        runBackup(work, { type, reason: due.reason, ...from }, other, (node) => checkpointOn(peers, node)),
      done: ({ run, problem }) => {
        this.#lastRun = { ...run, problem };
        // Damage has an alarm of its own, on the node that has it.
        alarms.set("backup", problem?.code === "backup_damaged" ? null : problem);
      },
    });
  }

  #decideTasks(status: NodeStatus, nowMs: number): void {
    const { runner, memory } = this.#options;
    const startedAtMs = this.#startedAtMs;
    for (const [task, what, row] of [
      ["restoreTest", "restore test", "restore_test"],
      ["verify", "verification", "verify"],
    ] as const) {
      const [cron, last] = [this.#backup[task], this.#lastMs(task)];
      if (cron === null || !isTaskDue(cron, last, startedAtMs, nowMs)) {
        continue;
      }
      if (task === "restoreTest" && this.#options.mayTest?.() === false) {
        continue;
      }
      const sinceMs = nextRunMs(cron, last ?? startedAtMs) ?? nowMs;
      if (this.#turn(status, { type: "incr", sinceMs, reason: what }, nowMs, task).kind !== "run") {
        continue;
      }
      runner.begin({
        what,
        row,
        reason: `scheduled (${cron})`,
        run: task === "verify" ? (work) => runScheduledVerify(work, nowMs) : runRestoreTest,
        done: ({ run, problem }) => {
          memory.store(task, { ...run, problem });
          this.#noteResult(task, { ...run, problem });
        },
      });
      return;
    }
  }

  #turn(status: NodeStatus, due: Due | null, nowMs: number, kind: Task | "backup" = "backup"): Turn {
    return backupTurn({
      self: status.node,
      nodes: seenNodes(status, this.#seen, this.#exclusive),
      due,
      dueSeenAtMs: this.#firstSeen.atMs(kind, due, nowMs),
      nowMs,
      takeoverMs: this.#backup.takeoverSeconds * 1000,
      ...(kind === "backup" && due !== null
        ? { attempts: this.#attempts, source: this.#source(status)?.from }
        : {}),
    });
  }

  #placeOf(node: string): RemotePostgres | null {
    const status = this.#seen.find((each) => each.node === node);
    if (status === undefined) {
      return null;
    }
    return placeOf(status, { host: this.#options.config.host, tls: this.#backup.tls !== undefined });
  }

  /**
   * Usually a node copies its own files. If it is the only one that can make backups, it prefers a follower's files
   * to the leader's, and sound files to damaged ones.
   */
  #source(own: NodeStatus): Source | undefined {
    const nodes = seenNodes(own, this.#seen, this.#exclusive);
    const leader = nodes.find(({ role }) => role === "leader")?.id;
    const reach = (node: string, source: Omit<Source, "other">): Source[] => {
      const other = this.#placeOf(node);
      return other === null ? [] : [{ ...source, other }];
    };
    if (leader === undefined) {
      return undefined;
    }
    const leads = leader === own.node;
    const itself: Source[] = leads ? [{ from: leader, other: "self" }] : reach(leader, { from: own.node });
    if (!this.#exclusive) {
      return itself[0];
    }
    const followers = this.#seen.filter((each) => streamsFrom(each, own));
    const sources = leads
      ? [...followers.flatMap(({ node }) => reach(node, { from: node })), ...itself]
      : [...itself, ...reach(leader, { from: leader, fromLeader: true })];
    const compare = byDamage(this.#attempts);
    const ranked = sources.flatMap((source) =>
      nodes.filter(({ id }) => id === source.from).map((node) => ({ source, node })),
    );
    return ranked.sort((a, b) => compare(a.node, b.node))[0]?.source;
  }
}
