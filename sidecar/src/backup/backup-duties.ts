/** Begins the backups and checks that are due when it is this node's turn (backup-schedule.ts, backup-turn.ts). */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import { type BackupWork, runBackup, runRestoreTest, runVerify } from "@quorate/backup/backup-work.ts";
import { nameTimeline } from "@quorate/backup/local-sql.ts";
import type { LocalPostgres, RemotePostgres } from "@quorate/backup/pgbackrest-conf.ts";
import { placeOf } from "@quorate/backup/place.ts";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type { Alarms } from "./alarms.ts";
import type { ArchiveKeeper } from "./archive-keeper.ts";
import type { BackupRunner } from "./backup-runner.ts";
import { ageAlarm, type Due, dueBackup, isMadeGood, isTaskDue, nextRunMs } from "./backup-schedule.ts";
import { backupTurn, FirstSeen, type Turn } from "./backup-turn.ts";
import type { Peers } from "./peers.ts";
import type { RepositoryView } from "./repository-view.ts";
import { gapOfLeader, newestRun, seenNodes, streamsFrom, takesTurns } from "./seen-nodes.ts";

type Options = {
  readonly config: BackupWork["config"];
  readonly postgres: LocalPostgres;
  readonly peers: Pick<Peers, "ask">;
  readonly repository: RepositoryView;
  readonly archive: Pick<ArchiveKeeper, "gap">;
  readonly alarms: Alarms;
  readonly runner: BackupRunner;
  readonly startedAtMs: number;
};

type Task = "restoreTest" | "verify";

export class BackupDuties {
  readonly #options: Options;
  readonly #backup: BackupConfig;
  readonly #firstSeen = new FirstSeen();
  readonly #tasks: Record<Task, BackupReport[Task]> = { restoreTest: null, verify: null };
  #seen: readonly NodeStatus[] = [];
  #lastRun: BackupReport["lastRun"] = null;

  constructor(options: Options) {
    this.#options = options;
    this.#backup = options.config.backup;
  }

  report(): Pick<BackupReport, "lastRun" | Task> {
    return { lastRun: this.#lastRun, ...this.#tasks };
  }

  async askPeers(own: NodeStatus): Promise<readonly NodeStatus[]> {
    this.#seen = await this.#options.peers.ask(own);
    return this.#seen;
  }

  isDue(nowMs: number): boolean {
    const { startedAtMs } = this.#options;
    const isDue = (task: Task) => isTaskDue(this.#backup[task], this.#lastMs(task), startedAtMs, nowMs);
    return this.#due(nowMs) !== null || isDue("restoreTest") || isDue("verify");
  }

  /** Checks count from each sidecar's own start. So one may be due only here, where it can never get its turn. */
  keepsAwake(own: NodeStatus | undefined, nowMs: number): boolean {
    const checks = own !== undefined && takesTurns(own, this.#seen, this.#exclusive);
    return checks ? this.isDue(nowMs) : this.#due(nowMs) !== null;
  }

  /** How old the newest backup is; and what others have done since this node failed at it. */
  judge(nowMs: number): void {
    const { repository, alarms } = this.#options;
    const newest = repository.backups.at(-1);
    alarms.set("age", ageAlarm(this.#backup.schedule, repository.backups, nowMs));
    if (newest !== undefined && isMadeGood(this.#lastRun, newest)) {
      alarms.clear("backup");
    }
    for (const task of ["restoreTest", "verify"] as const) {
      if (alarms.has(task) && this.#lastOf(task)?.ok === true) {
        alarms.clear(task);
      }
    }
  }

  async decide(status: NodeStatus, nowMs: number): Promise<void> {
    const { repository, postgres } = this.#options;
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
      this.#beginBackup(due, turn.leader, status);
    } else if (due === null && repository.backups.length > 0) {
      this.#decideTasks(status, nowMs);
    }
  }

  /** Whether the repository is within reach of one node only. */
  get #exclusive(): boolean {
    const { repository } = this.#backup;
    return repository.type === "posix" && repository.host !== undefined;
  }

  #due(nowMs: number): Due | null {
    const { archive, repository } = this.#options;
    const gap = archive.gap ?? gapOfLeader(this.#seen);
    return dueBackup({ schedule: this.#backup.schedule, backups: repository.backups, nowMs, gap });
  }

  #lastOf(task: Task): BackupReport[Task] {
    return newestRun(task, this.#tasks[task], this.#seen);
  }

  #lastMs(task: Task): number | null {
    const at = this.#lastOf(task)?.at;
    return at === undefined ? null : Date.parse(at);
  }

  #beginBackup(due: Due, leader: string, status: NodeStatus): void {
    const other = leader === status.node ? this.#helper(status) : this.#placeOf(leader);
    if (other === null) {
      return;
    }
    this.#options.runner.begin({
      what: `${due.type} backup`,
      row: "backup",
      reason: due.reason,
      run: (work) => runBackup(work, due, other),
      done: ({ run, problem }) => {
        this.#lastRun = { ...run, problem };
        this.#options.alarms.set("backup", problem);
      },
    });
  }

  #decideTasks(status: NodeStatus, nowMs: number): void {
    const { startedAtMs, runner, alarms } = this.#options;
    for (const [task, what, row, code] of [
      ["restoreTest", "restore test", "restore_test", "restore_test_failed"],
      ["verify", "verification", "verify", "verify_failed"],
    ] as const) {
      const [cron, last] = [this.#backup[task], this.#lastMs(task)];
      if (cron === null || !isTaskDue(cron, last, startedAtMs, nowMs)) {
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
        run: task === "verify" ? runVerify : runRestoreTest,
        done: ({ run, problem }) => {
          this.#tasks[task] = run;
          alarms.set(task, problem === null ? null : { ...problem, code });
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
    });
  }

  #placeOf(node: string): RemotePostgres | null {
    const status = this.#seen.find((each) => each.node === node);
    if (status === undefined) {
      return null;
    }
    return placeOf(status, { host: this.#options.config.host, tls: this.#backup.tls !== undefined });
  }

  /** A leader that alone can make backups copies the files of a follower, if it reaches one. */
  #helper(own: NodeStatus): RemotePostgres | "self" {
    if (!this.#exclusive) {
      return "self";
    }
    for (const status of this.#seen) {
      const place = streamsFrom(status, own) ? this.#placeOf(status.node) : null;
      if (place !== null) {
        return place;
      }
    }
    return "self";
  }
}
