/**
 * Runs the backups of one node in one repository. It prepares pgBackRest, and watches the archive while this node
 * leads. When it is this node's turn, it makes backups, restore tests and verifications. It also restores a new node
 * from a backup.
 *
 * The service checks everything once every `tickMs`. backup-duties.ts begins what is due, and backup-runner.ts runs
 * it.
 */

import { once } from "node:events";
import { type Archive, prepareBackup, serveRepository } from "@quorate/backup/backup-environment.ts";
import { type BackupReport, statusFor } from "@quorate/backup/backup-report.ts";
import { BackupError, Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import {
  type BackupPaths,
  backupPaths,
  type LocalPostgres,
  type RepositoryRole,
} from "@quorate/backup/pgbackrest-conf.ts";
import { processesFor } from "@quorate/backup/processes.ts";
import { removeScratch, scratchOf } from "@quorate/backup/restore-test.ts";
import { type Logger, libpqHost, messageOf, type PostgresOwner } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { isStepBack } from "@quorate/common/wrong-clocks.ts";
import { type BackupConfig, remoteRepository } from "@quorate/config/backup-config.ts";
import { repositoryPlace } from "@quorate/config/cluster-backup.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { isPageBad } from "../pages/page-file.ts";
import { Alarms } from "./alarms.ts";
import { walSources } from "./archive-copies.ts";
import { ArchiveManager } from "./archive-manager.ts";
import { localHistory } from "./archive-watch.ts";
import { BackupDuties } from "./backup-duties.ts";
import { alarmEvent, type BackupEvent, type BackupHost, BackupTrail } from "./backup-events.ts";
import { BackupRunner } from "./backup-runner.ts";
import { DamageWatch } from "./damage-watch.ts";
import { NodeData } from "./node-data.ts";
import { Peers } from "./peers.ts";
import { type Look, PollPacer } from "./poll-pacer.ts";
import { lacksUpgrade, RepositoryView } from "./repository-view.ts";
import { asSeenFrom, backsUpElsewhere } from "./seen-nodes.ts";
import { TaskMemory } from "./task-memory.ts";
import { renewCertificates, TlsServer } from "./tls-server.ts";
import { WalQueue } from "./wal-queue.ts";

export type BackupServiceOptions = {
  readonly config: SidecarConfig & { readonly backup: BackupConfig };
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly logger: Logger;
  readonly peers?: Pick<Peers, "ask" | "tell" | "close">;
  readonly repositoryId?: string | undefined;
  /** Tells whether the running Postgres archives its WAL. By default it is assumed to. */
  readonly archives?: () => boolean;
  /** The default is the first repository. A former repository gets only WAL, and no backups. */
  readonly role?: RepositoryRole;
  /** The node has further repositories (see node-backups.ts). */
  readonly isOneOfSeveral?: boolean;
  /** If this service is for another repository, this is the service of the first one. */
  readonly first?: BackupService;
  readonly mayTest?: () => boolean;
  /** Tests of schedules replace the clock. */
  readonly clock?: () => number;
};

const tickMs = 2_000;
/**
 * The first ticks are staggered, because two services that check at the same moment would both close the WAL segment.
 * The first service may also find that the former repository isn't needed any more.
 */
const firstTickMs: Readonly<Record<RepositoryRole, number>> = { first: 0, second: tickMs / 2, former: 5_500 };
/** An alarm takes this many failures in a row, because a check also fails when Postgres has just stopped. */
const toleratedFailures = 5;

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
  readonly #archive: ArchiveManager;
  readonly #server: TlsServer | null;
  readonly #pacer = new PollPacer();
  readonly #shutdown = new AbortController();
  readonly #runner: BackupRunner;
  readonly #duties: BackupDuties;
  readonly #memory: TaskMemory;
  readonly #damage: DamageWatch;
  readonly #role: RepositoryRole;
  readonly #queue: WalQueue;
  /** The queue has a ticker of its own, because the other checks may wait for the repository for a long time. */
  readonly #drainer: Ticker;
  #host: BackupHost | null = null;
  #ticker: Ticker | undefined;
  #failedLooks = 0;
  #tickedAtMs = 0;
  /** Says whether the Postgres with this pid archives. */
  #archiving: { readonly pid: NodeStatus["pid"]; readonly isOn: boolean } | undefined;

  constructor(options: BackupServiceOptions) {
    this.#options = options;
    const { config, paths, owner, logger } = options;
    this.#backup = config.backup;
    this.#stanza = config.backup.stanza ?? config.cluster;
    this.#role = options.role ?? "first";
    this.#paths = backupPaths(paths.root, config.backup, config.host, this.#role);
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
    this.#queue = new WalQueue({
      paths: this.#paths,
      pgbackrest: this.#pgbackrest,
      processes: processesFor(config.backup).archive,
      clock: this.#clock,
    });
    this.#drainer = new Ticker(tickMs, () => this.#drain());
    this.#repository = new RepositoryView({
      pgbackrest: this.#pgbackrest,
      stanza: this.#stanza,
      repository: config.backup.repository,
      seenFile: this.#paths.seenFile,
      history: () => localHistory(paths.data, this.#host?.status().term ?? 0),
      clock: this.#clock,
    });
    this.#trail = new BackupTrail(this.#peers, logger, this.#role);
    this.#alarms = new Alarms((change) => {
      const { code, message, todo } = change.alarm;
      if (change.kind === "raised") {
        logger.error({ code }, `backups: ALARM: ${message}; ${todo}`);
      } else {
        logger.info({ code }, "backups: the alarm is over");
      }
      this.#tell(alarmEvent(change, this.#clock()));
    });
    this.#archive = new ArchiveManager({
      config: config.backup,
      stanza: this.#stanza,
      paths: this.#paths,
      postgres: this.#local(),
      owner,
      pgbackrest: this.#pgbackrest,
      holdsRepository: this.#holdsRepository,
      isLate: options.repositoryId !== undefined,
      walSources: async () => {
        const own = this.#host?.status();
        return own === undefined ? [] : walSources(config, own, await this.#peers.ask(own));
      },
      queue: this.#queue,
      first: options.first === undefined ? undefined : options.first.#archive,
      alarms: this.#alarms,
      logger,
      signal: this.#shutdown.signal,
    });
    const signal = this.#shutdown.signal;
    const place = { config, stanza: this.#stanza, paths: this.#paths, nodePaths: paths, owner, signal };
    this.#runner = new BackupRunner({
      work: { ...place, pgbackrest: this.#pgbackrest },
      logger,
      clock: this.#clock,
      changed: () => this.#host?.changed(),
      ended: () => {
        this.#repository.outdate();
        this.#checkVersion();
      },
      tell: (event) => this.#tell(event),
    });
    this.#memory = new TaskMemory(this.#paths.root, repositoryPlace(config.backup, config.cluster), logger);
    this.#duties = new BackupDuties({
      config,
      postgres: this.#local(),
      peers: {
        ask: async (own) => {
          const seen = await this.#peers.ask(own);
          if (
            options.isOneOfSeveral === true &&
            backsUpElsewhere(this.#role, [this.#host?.status() ?? own, ...seen])
          ) {
            this.#duties.restartTurns();
          }
          return seen.map((each) => asSeenFrom(options.repositoryId, statusFor(this.#role, each)));
        },
      },
      repository: this.#repository,
      archive: this.#archive,
      alarms: this.#alarms,
      runner: this.#runner,
      memory: this.#memory,
      clock: this.#clock,
      mayTest: options.mayTest,
    });
    this.#damage = new DamageWatch({
      self: config.node.id,
      isPageBad: (path, page) => isPageBad(paths.data, path, page),
      found: (damage) => this.#host?.foundDamage?.(damage),
    });
    this.#server =
      config.backup.tls === undefined || this.#role !== "first"
        ? null
        : new TlsServer({
            command: config.backup.pgbackrest,
            conf: this.#paths.conf,
            osUser: config.postgres.osUser,
            cwd: this.#paths.root,
            logger,
          });
  }

  /** Writes the directories, the configuration and the scripts of pgBackRest. It throws a ConfigError. */
  prepare(): void {
    const { config, owner } = this.#options;
    const all = { config, paths: this.#paths, stanza: this.#stanza, postgres: this.#local(), owner };
    prepareBackup({ ...all, isOneOfSeveral: this.#options.isOneOfSeveral ?? false });
    serveRepository(all);
  }

  get archive(): Archive {
    return { config: this.#backup, stanza: this.#stanza, paths: this.#paths };
  }

  start(host: BackupHost): void {
    this.#host = host;
    if (this.#role === "first") {
      // A restore test that was killed has left its copy.
      const scratch = scratchOf({ config: this.#options.config, paths: this.#paths, stanza: this.#stanza });
      removeScratch(scratch).catch((error: unknown) => this.#trouble(error));
    }
    const recalled = this.#duties.recall().then(() => host.changed());
    this.#ticker = new Ticker(tickMs, () =>
      recalled
        .then(() => this.#tick(statusFor(this.#role, host.status())))
        .catch((error) => this.#trouble(error)),
    );
    this.#ticker.start(firstTickMs[this.#role]);
    this.#drainer.start(0);
    this.#checkVersion();
    this.#server?.start();
  }

  /** A suspended node has no timer, connection or process for backups. */
  suspend(isSuspended: boolean): void {
    if (isSuspended) {
      void this.#ticker?.stop().then(() => {
        this.#archive.forget();
        this.#peers.close();
      });
      void this.#drainer.stop();
      void this.#server?.end();
    } else if (!this.#shutdown.signal.aborted) {
      this.#ticker?.start();
      this.#drainer.start();
      this.#server?.start();
    }
  }

  get isBusy(): boolean {
    const own = this.#host?.status();
    return (
      this.#runner.running !== null ||
      !this.#queue.isEmpty ||
      (this.#role !== "former" && this.#duties.keepsAwake(own && statusFor(this.#role, own), this.#clock()))
    );
  }

  async end(): Promise<void> {
    this.#shutdown.abort();
    await Promise.all([this.#ticker?.stop(), this.#drainer.stop()]);
    await this.#runner.end();
    await this.#memory.end();
    this.#peers.close();
    await this.#server?.end();
  }

  /**
   * Pushes the remaining WAL before a former repository is given up. Returns false if the service was ended
   * meanwhile.
   */
  async pushRest(): Promise<boolean> {
    await this.#drainer.stop();
    const [first] = await this.#queue.lastDrain();
    if (this.#shutdown.signal.aborted) {
      return false;
    }
    if (first !== undefined) {
      const reason = `it has not taken the WAL from ${first} on, so the moments from there to the first backup in the new repository can't be restored`;
      const outcome = "nothing to do: all later moments can be restored";
      this.#options.logger.error({ code: "archive_gap" }, `backups: ${reason}`);
      this.#tell({ row: "backup_alarm", reason, outcome, ok: false, durationMs: 0, code: "archive_gap" });
    }
    return true;
  }

  /**
   * Creates the stanza right after initdb, so that the first full segment can be archived. The start of Postgres
   * doesn't depend on it.
   */
  async dataMade(): Promise<void> {
    if (this.#holdsRepository) {
      const made = this.#archive.makeStanza().catch((error: unknown) => this.#trouble(error));
      await Promise.race([made, once(AbortSignal.timeout(tickMs), "abort")]);
    }
  }

  madeElsewhere(): void {
    this.#repository.expire();
  }

  // ---- what others see

  report(): BackupReport {
    const { config, repositoryId } = this.#options;
    const { dataDirectory, socketDirectory } = this.#local();
    return {
      place: {
        dataDirectory,
        socketDirectory: libpqHost(socketDirectory),
        tlsPort: config.backup.tls?.port ?? null,
        conf: this.#paths.conf,
        backsUp: this.#holdsRepository,
      },
      ...(repositoryId !== undefined && { repositoryId }),
      ...(!this.#archives && { archives: false }),
      running: this.#runner.running,
      ...this.#duties.report(),
      repository: this.#repository.report(),
      archive: this.#archive.report(),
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
    return this.#role !== "former" && remoteRepository(config.backup, config.host) === null;
  }

  /**
   * If there is only one repository, nothing is added to its queue. But the queue may still have segments from a time
   * when there were several.
   */
  async #drain(): Promise<void> {
    await this.#queue.drain();
    if (this.#options.isOneOfSeveral !== true && this.#queue.isEmpty) {
      void this.#drainer.stop();
    }
  }

  #local(): LocalPostgres {
    const { config, paths } = this.#options;
    return { dataDirectory: paths.data, socketDirectory: paths.run, port: config.ports.postgres };
  }

  async #tick(status: NodeStatus): Promise<void> {
    renewCertificates(this.#backup, this.#paths, this.#options, this.#server);
    const running = status.postgres === "running";
    const leads = running && status.state === "leader";
    if (!leads) {
      this.#archive.forget();
    }
    if (running && !this.#checkArchiving(status, leads)) {
      return;
    }
    const nowMs = this.#clock();
    if (isStepBack(this.#tickedAtMs, nowMs)) {
      this.#options.logger.warn({ seconds: (this.#tickedAtMs - nowMs) / 1_000 }, "the clock was set back");
      this.#archive.forget();
      this.#repository.outdate();
      this.#duties.clockWasSetBack(nowMs);
    }
    this.#tickedAtMs = nowMs;
    const duty = this.#role !== "former" && this.#duties.isDue(nowMs);
    const waiting = { duty, commits: this.#archive.waits };
    const look = running ? this.#pacer.wakes(status, this.report(), waiting, nowMs) : "nothing";
    if (look === "nothing") {
      return;
    }
    try {
      if (!(await this.#poll(status, leads, look, nowMs)) || look === "archive") {
        return;
      }
    } finally {
      this.#host?.changed();
    }
    if (lacksUpgrade(this.#repository.info, this.#options.paths.data)) {
      return this.#repository.outdate();
    }
    if (this.#role === "former") {
      return;
    }
    this.#duties.judge(nowMs);
    if (this.#runner.isFree(nowMs) && this.#host?.isHeld?.() !== true) {
      await this.#duties.decide(status, nowMs);
    }
  }

  /** Until the first check, the sidecar can't assume that a Postgres which it has adopted archives. */
  get #archives(): boolean {
    return this.#archiving?.isOn ?? this.#options.archives?.() ?? true;
  }

  #checkArchiving({ pid }: NodeStatus, leads: boolean): boolean {
    // "Off" is read again: a Postgres that has just started may not have written its note yet.
    if (this.#archiving?.pid !== pid || !this.#archives) {
      const before = this.#archives;
      this.#archiving = { pid, isOn: this.#options.archives?.() ?? true };
      if (before !== this.#archives) {
        this.#host?.changed();
      }
    }
    const failure = {
      code: "archive_failed",
      message: "the leader archives nothing, because its Postgres was started before backups were added",
      todo: 'run "quorate backup set", which restarts it',
    } as const;
    this.#alarms.set("mode", leads && !this.#archives ? failure : null);
    return this.#archives;
  }

  /**
   * Returns false if too little is known to decide anything. A failed check of the archive must not keep backups from
   * being made.
   */
  async #poll(status: NodeStatus, leads: boolean, look: Look, nowMs: number): Promise<boolean> {
    const failures: unknown[] = [];
    const note = (error: unknown): void => void failures.push(error);
    if (leads) {
      await this.#archive.look(status, nowMs).catch(note);
    }
    const seen = look === "all" ? await this.#duties.askPeers(status) : this.#duties.seen;
    if (this.#repository.isOutdated(nowMs, seen)) {
      await this.#repository.look();
    }
    await this.#repository.mustBeThePlace(status.node, seen);
    const { info, backups } = this.#repository;
    const answering = seen.map(({ node }) => node);
    this.#alarms.set("damage", await this.#damage.alarm(backups, status, answering, nowMs));
    if (leads && failures.length === 0) {
      await this.#archive.tend(status, info, nowMs).catch(note);
    } else if (!leads && this.#backup.tls !== undefined && this.#holdsRepository) {
      await this.#archive.prepareRepository(info).catch(note);
    }
    if (failures.length > 0) {
      this.#trouble(failures[0]);
      return info.kind === "ok";
    }
    this.#failedLooks = 0;
    this.#alarms.clear("repository");
    return true;
  }

  /** Runs at the start and after each piece of work, because pgBackRest may have been upgraded meanwhile. */
  #checkVersion(): void {
    void this.#pgbackrest.versionFailure().then((failure) => this.#alarms.set("version", failure));
  }

  #trouble(error: unknown): void {
    if (this.#shutdown.signal.aborted || this.#host?.status().sleep === "suspended") {
      return;
    }
    if (error instanceof BackupError) {
      const { failure } = error;
      this.#alarms.set(
        "repository",
        failure.code === "backup_failed" ? { ...failure, code: "backup_check_failed" } : failure,
      );
      return;
    }
    this.#options.logger.warn({ err: error }, "backups: could not check the state of backups");
    if (++this.#failedLooks >= toleratedFailures) {
      const message = `the state of backups can't be checked: ${messageOf(error).slice(0, 1_000)}`;
      this.#alarms.set("repository", {
        code: "backup_check_failed",
        message,
        todo: "this says nothing about the backups themselves, and the node keeps trying",
      });
    }
  }

  #tell(event: BackupEvent): void {
    if (this.#host !== null) {
      void this.#trail.tell(this.#host, event);
    }
  }
}
