/**
 * Backups of one node: prepares pgBackRest, watches the archive while this node leads, makes backups, restore tests
 * and verifications when it is its turn, restores a new node from a backup, and reports all of it.
 *
 * One look at everything every `tickMs`; one piece of work at a time. What to do is decided in backup-schedule.ts,
 * backup-turn.ts and rest.ts.
 */

import { copyCertificates, prepareBackup, serveRepository } from "@quorate/backup/backup-environment.ts";
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import {
  type BackupWork,
  type Outcome,
  runBackup,
  runRestoreTest,
  runVerify,
} from "@quorate/backup/backup-work.ts";
import { nameTimeline } from "@quorate/backup/local-sql.ts";
import { BackupError, Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import {
  type BackupPaths,
  backupPaths,
  type LocalPostgres,
  type RemotePostgres,
} from "@quorate/backup/pgbackrest-conf.ts";
import { placeOf } from "@quorate/backup/place.ts";
import type { Logger, PostgresOwner } from "@quorate/common";
import { type BackupConfig, remoteRepository } from "@quorate/config/backup-config.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { Ticker } from "../ticker.ts";
import { Alarms } from "./alarms.ts";
import { ArchiveKeeper } from "./archive-keeper.ts";
import { alarmEvent, type BackupEvent, type BackupHost, BackupTrail } from "./backup-events.ts";
import { ageAlarm, type Due, dueBackup, isMadeGood, isTaskDue, nextRunMs } from "./backup-schedule.ts";
import { backupTurn, FirstSeen, type Turn } from "./backup-turn.ts";
import { NodeData } from "./node-data.ts";
import { Peers } from "./peers.ts";
import { lacksUpgrade, RepositoryView } from "./repository-view.ts";
import { Rest } from "./rest.ts";
import { gapOfLeader, newestRun, seenNodes, streamsFrom, takesTurns } from "./seen-nodes.ts";
import { TlsServer } from "./tls-server.ts";

export type BackupServiceOptions = {
  readonly config: SidecarConfig & { readonly backup: BackupConfig };
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly logger: Logger;
  readonly peers?: Pick<Peers, "ask" | "tell" | "close">;
  /** For tests of schedules. */
  readonly clock?: () => number;
};

const tickMs = 2_000;
const retryMs = 10_000;

type Task = "restoreTest" | "verify";

export class BackupService {
  readonly #options: BackupServiceOptions;
  readonly #backup: BackupConfig;
  readonly #stanza: string;
  readonly #paths: BackupPaths;
  readonly #pgbackrest: Pgbackrest;
  readonly #peers: Pick<Peers, "ask" | "tell" | "close">;
  readonly #clock: () => number;
  readonly #trail: BackupTrail;
  readonly #alarms: Alarms;
  readonly #repository: RepositoryView;
  readonly #archive: ArchiveKeeper;
  readonly #server: TlsServer | null;
  readonly #rest = new Rest();
  readonly #shutdown = new AbortController();
  readonly #startedAtMs: number;
  #host: BackupHost | null = null;
  #ticker: Ticker | undefined;
  #seen: readonly NodeStatus[] = [];
  readonly #firstSeen = new FirstSeen();
  #notBeforeMs = 0;
  #working: BackupReport["running"] = null;
  #work: Promise<void> = Promise.resolve();
  #lastRun: BackupReport["lastRun"] = null;
  readonly #tasks: { restoreTest: BackupReport["restoreTest"]; verify: BackupReport["verify"] } = {
    restoreTest: null,
    verify: null,
  };

  constructor(options: BackupServiceOptions) {
    this.#options = options;
    const { config, paths, owner, logger } = options;
    this.#backup = config.backup;
    this.#stanza = config.backup.stanza ?? config.cluster;
    this.#paths = backupPaths(paths.root, config.backup, config.host);
    this.#pgbackrest = new Pgbackrest({
      config: config.backup,
      stanza: this.#stanza,
      paths: this.#paths,
      host: config.host,
      owner,
      signal: this.#shutdown.signal,
    });
    this.#peers = options.peers ?? new Peers();
    this.#clock = options.clock ?? Date.now;
    this.#startedAtMs = this.#clock();
    this.#repository = new RepositoryView({
      pgbackrest: this.#pgbackrest,
      stanza: this.#stanza,
      repository: config.backup.repository,
      seenFile: this.#paths.seenFile,
      clock: this.#clock,
    });
    this.#trail = new BackupTrail(this.#peers, logger);
    this.#alarms = new Alarms((change) => {
      const { code, message, todo } = change.alarm;
      if (change.kind === "raised") {
        logger.error({ code }, `backups: ALARM: ${message}; ${todo}`);
      } else {
        logger.info({ code }, "backups: the alarm is over");
      }
      this.#tell(alarmEvent(change, this.#clock()));
    });
    this.#archive = new ArchiveKeeper({
      config: config.backup,
      stanza: this.#stanza,
      paths: this.#paths,
      postgres: this.#local(),
      owner,
      pgbackrest: this.#pgbackrest,
      holdsRepository: this.#holdsRepository,
      alarms: this.#alarms,
      logger,
      signal: this.#shutdown.signal,
    });
    this.#server =
      config.backup.tls === undefined
        ? null
        : new TlsServer({
            command: config.backup.pgbackrest,
            conf: this.#paths.conf,
            osUser: config.postgres.osUser,
            cwd: this.#paths.root,
            logger,
          });
  }

  /** Directories, configuration, scripts. Throws ConfigError. */
  prepare(): void {
    const { config, owner } = this.#options;
    const all = { config, paths: this.#paths, stanza: this.#stanza, postgres: this.#local(), owner };
    prepareBackup(all);
    serveRepository(all);
  }

  start(host: BackupHost): void {
    this.#host = host;
    this.#ticker = new Ticker(tickMs, () => this.#tick(host.status()).catch((error) => this.#trouble(error)));
    this.#ticker.start(0);
    this.#server?.start();
  }

  /** A suspended node has no timer, connection or process for backups. */
  suspend(isSuspended: boolean): void {
    if (isSuspended) {
      void this.#ticker?.stop().then(() => {
        this.#archive.forget();
        this.#peers.close();
      });
      void this.#server?.end();
    } else if (!this.#shutdown.signal.aborted) {
      this.#ticker?.start();
      this.#server?.start();
    }
  }

  /** Checks count from each sidecar's own start. So one may be due only here, where it can never get its turn. */
  get isBusy(): boolean {
    const [nowMs, own] = [this.#clock(), this.#host?.status()];
    const checks = own !== undefined && takesTurns(own, this.#seen, this.#exclusive);
    return this.#working !== null || (checks ? this.#isDue(nowMs) : this.#due(nowMs) !== null);
  }

  async end(): Promise<void> {
    this.#shutdown.abort();
    await this.#ticker?.stop();
    await this.#work;
    this.#peers.close();
    await this.#server?.end();
  }

  /** Right after initdb, so that the first full segment can be archived. If this fails, the start continues. */
  async dataMade(): Promise<void> {
    if (this.#holdsRepository) {
      await this.#archive.makeStanza().catch((error: unknown) => this.#trouble(error));
    }
  }

  madeElsewhere(): void {
    this.#repository.expire();
  }

  // ---- what others see

  report(): BackupReport {
    const { config } = this.#options;
    const { dataDirectory, socketDirectory } = this.#local();
    return {
      place: {
        dataDirectory,
        socketDirectory,
        tlsPort: config.backup.tls?.port ?? null,
        conf: this.#paths.conf,
        backsUp: this.#holdsRepository,
      },
      running: this.#working,
      lastRun: this.#lastRun,
      repository: this.#repository.report(),
      archive: this.#archive.report(),
      restoreTest: this.#tasks.restoreTest,
      verify: this.#tasks.verify,
      alarms: this.#alarms.list(),
    };
  }

  // ---- a new node

  /** Makes this node's data from backup and archive, or brings it up to date. */
  get nodeData(): NodeData {
    const { config, paths: nodePaths, owner, logger } = this.#options;
    const place = { config, stanza: this.#stanza, paths: this.#paths, nodePaths, owner };
    return new NodeData({ ...place, pgbackrest: this.#pgbackrest, logger }, (event) => this.#tell(event));
  }

  // ---- the loop

  get #holdsRepository(): boolean {
    const { config } = this.#options;
    return remoteRepository(config.backup, config.host) === null;
  }

  /** Whether it is within reach of one node only. */
  get #exclusive(): boolean {
    const { repository } = this.#backup;
    return repository.type === "posix" && repository.host !== undefined;
  }

  #local(): LocalPostgres {
    const { config, paths } = this.#options;
    return { dataDirectory: paths.data, socketDirectory: paths.run, port: config.ports.postgres };
  }

  async #tick(status: NodeStatus): Promise<void> {
    this.#renewCertificates();
    const running = status.postgres === "running";
    const leads = running && status.state === "leader";
    if (!leads) {
      this.#archive.forget();
    }
    const nowMs = this.#clock();
    const hasWork = this.#isDue(nowMs) || this.#archive.waits;
    if (!running || !this.#rest.wakes(status, this.report(), hasWork, nowMs)) {
      return;
    }
    try {
      if (leads) {
        await this.#archive.look(status, nowMs);
      }
      this.#seen = await this.#peers.ask(status);
      if (this.#repository.isOutdated(nowMs, this.#seen)) {
        await this.#repository.look();
      }
      await this.#repository.mustBeThePlace(status.node, this.#seen);
      if (leads) {
        await this.#archive.tend(status, this.#repository.info, nowMs);
      } else if (this.#backup.tls !== undefined && this.#holdsRepository) {
        await this.#archive.prepareRepository(this.#repository.info);
      }
      this.#alarms.clear("repository");
    } catch (error) {
      this.#trouble(error);
      return;
    } finally {
      this.#host?.changed();
    }
    if (lacksUpgrade(this.#repository.info, this.#options.paths.data)) {
      return this.#repository.outdate();
    }
    this.#judge(nowMs);
    if (this.#working === null && nowMs >= this.#notBeforeMs) {
      await this.#decide(status, nowMs);
    }
  }

  #renewCertificates(): void {
    const { owner, logger } = this.#options;
    try {
      if (!copyCertificates(this.#backup, this.#paths, owner)) {
        return;
      }
      logger.info("backups: using new certificates");
      this.#server?.reload();
    } catch (error) {
      logger.warn({ err: error }, "backups: the certificates (backup.tls) can't be read");
    }
  }

  #trouble(error: unknown): void {
    if (this.#shutdown.signal.aborted || this.#host?.status().sleep === "suspended") {
      return;
    }
    if (error instanceof BackupError) {
      this.#alarms.set("repository", error.failure);
    } else {
      this.#options.logger.warn({ err: error }, "backups: could not check the state of backups");
    }
  }

  /** How old the newest backup is; and what others have done since this node failed at it. */
  #judge(nowMs: number): void {
    const newest = this.#repository.backups.at(-1);
    this.#alarms.set("age", ageAlarm(this.#backup.schedule, this.#repository.backups, nowMs));
    if (newest !== undefined && isMadeGood(this.#lastRun, newest)) {
      this.#alarms.clear("backup");
    }
    for (const task of ["restoreTest", "verify"] as const) {
      if (this.#alarms.has(task) && this.#lastOf(task)?.ok === true) {
        this.#alarms.clear(task);
      }
    }
  }

  #tell(event: BackupEvent): void {
    if (this.#host !== null) {
      void this.#trail.tell(this.#host, event);
    }
  }

  // ---- decisions

  #due(nowMs: number): Due | null {
    const gap = this.#archive.gap ?? gapOfLeader(this.#seen);
    return dueBackup({ schedule: this.#backup.schedule, backups: this.#repository.backups, nowMs, gap });
  }

  #isDue(nowMs: number): boolean {
    const isDue = (task: Task) => isTaskDue(this.#backup[task], this.#lastMs(task), this.#startedAtMs, nowMs);
    return this.#due(nowMs) !== null || isDue("restoreTest") || isDue("verify");
  }

  #lastMs(task: Task): number | null {
    const at = this.#lastOf(task)?.at;
    return at === undefined ? null : Date.parse(at);
  }

  async #decide(status: NodeStatus, nowMs: number): Promise<void> {
    let due = this.#due(nowMs);
    let turn = this.#turn(status, due, nowMs);
    if (turn.kind === "run") {
      // The last look at the repository may be half a minute old. Another node may have made the backup since.
      this.#seen = await this.#peers.ask(status);
      await this.#repository.look();
      due = this.#due(nowMs);
      turn = this.#turn(status, due, nowMs);
    }
    if (due !== null && status.state === "leader") {
      await nameTimeline(this.#local(), status.term);
    }
    if (due !== null && turn.kind === "run") {
      this.#beginBackup(due, turn.leader, status);
    } else if (due === null && this.#repository.backups.length > 0) {
      this.#decideTasks(status, nowMs);
    }
  }

  #beginBackup(due: Due, leader: string, status: NodeStatus): void {
    const other = leader === status.node ? this.#helper(status) : this.#placeOf(leader);
    if (other === null) {
      return;
    }
    const run = (work: BackupWork) => runBackup(work, due, other);
    this.#begin(`${due.type} backup`, "backup", due.reason, run, ({ run: last, problem }) => {
      this.#lastRun = { ...last, problem };
      this.#alarms.set("backup", problem);
    });
  }

  #lastOf(task: Task): BackupReport[Task] {
    return newestRun(task, this.#tasks[task], this.#seen);
  }

  #decideTasks(status: NodeStatus, nowMs: number): void {
    for (const [task, cron, what, row, code] of [
      ["restoreTest", this.#backup.restoreTest, "restore test", "restore_test", "restore_test_failed"],
      ["verify", this.#backup.verify, "verification", "verify", "verify_failed"],
    ] as const) {
      const last = this.#lastMs(task);
      if (cron === null || !isTaskDue(cron, last, this.#startedAtMs, nowMs)) {
        continue;
      }
      const sinceMs = nextRunMs(cron, last ?? this.#startedAtMs) ?? nowMs;
      const turn = this.#turn(status, { type: "incr", sinceMs, reason: what }, nowMs, task);
      if (turn.kind !== "run") {
        continue;
      }
      const run = task === "verify" ? runVerify : runRestoreTest;
      this.#begin(what, row, `scheduled (${cron})`, run, (outcome) => {
        this.#tasks[task] = outcome.run;
        this.#alarms.set(task, outcome.problem === null ? null : { ...outcome.problem, code });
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

  #begin(
    what: string,
    row: BackupEvent["row"],
    reason: string,
    run: (work: BackupWork) => Promise<Outcome>,
    done: (outcome: Outcome) => void,
  ): void {
    const { config, paths, owner, logger } = this.#options;
    const running = { what, since: new Date().toISOString(), percent: null as number | null };
    this.#working = running;
    this.#host?.changed();
    logger.info({ what }, "backups: begun");
    const startedMs = performance.now();
    const work: BackupWork = {
      pgbackrest: this.#pgbackrest,
      config,
      stanza: this.#stanza,
      paths: this.#paths,
      nodePaths: paths,
      owner,
      signal: this.#shutdown.signal,
      onPercent: (percent) => {
        this.#working = { ...running, percent };
        this.#host?.changed();
      },
    };
    this.#work = run(work)
      .then((outcome) => {
        if (this.#shutdown.signal.aborted) {
          return;
        }
        const { ok, message } = outcome.run;
        if (outcome.retry) {
          logger.info({ what }, `backups: later: ${message}`);
          this.#notBeforeMs = this.#clock() + retryMs;
          return;
        }
        if (ok) {
          logger.info({ what }, `backups: ${message}`);
        } else {
          logger.error({ what, code: outcome.problem?.code }, `backups: ${message}`);
        }
        done(outcome);
        const code = outcome.problem === null ? {} : { code: outcome.problem.code };
        this.#tell({ row, reason, outcome: message, ok, durationMs: performance.now() - startedMs, ...code });
      })
      .catch((error: unknown) => logger.error({ err: error, what }, "backups: failed"))
      .finally(() => {
        this.#working = null;
        this.#repository.outdate();
        this.#host?.changed();
      });
  }
}
