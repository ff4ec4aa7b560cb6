/** One node as its sidecar runs it: Postgres, its data and the node core, and the status that results from them. */

import type { Logger } from "@quorate/common";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  hasReplacedOldData,
  initialNode,
  isLeftBehind,
  type NodeAnswer,
  type NodeRequest,
  type NodeState,
  nodeId,
  noTerm,
  type Promised,
  parseRuleset,
  type Stored,
  settledRuleset,
} from "@quorate/consensus";
import { type NodeStatus, overdueMs } from "@quorate/proto";
import { CommandSender } from "./command-sender.ts";
import type { ControlConnection } from "./control-client.ts";
import type { ControlStatus } from "./control-protocol.ts";
import { CoreRunner, type SubmitOptions } from "./core-runner.ts";
import { DataCopy } from "./data-copy.ts";
import { DataDirectory } from "./data-directory.ts";
import { DataWatch } from "./data-watch.ts";
import { DiskProgress } from "./disk/disk-progress.ts";
import { HungDiskGuard } from "./disk/hung-disk.ts";
import { DiskSpaceMonitor } from "./disk/space-monitor.ts";
import { DiskCheck } from "./disk-check.ts";
import { EventLog } from "./event-log.ts";
import { LeadershipReport } from "./leadership/leadership-report.ts";
import type { LifeStore } from "./life-store.ts";
import { AccessLineFiles } from "./logins/access-lines.ts";
import { migrateNode } from "./migrate-node.ts";
import { NodeDelays } from "./node-delays.ts";
import type { MemoryStore } from "./node-memory.ts";
import { configWithoutBundles, freshConfig, type SidecarNodeOptions } from "./node-options.ts";
import { loadStores, type NodeStores } from "./node-stores.ts";
import { PageWatch } from "./pages/page-watch.ts";
import { PartList, whileAwake } from "./part.ts";
import { PostgresFiles } from "./postgres-files.ts";
import type { PromiseStore } from "./promise-store.ts";
import { archiveReaches } from "./recovery/archive-end.ts";
import { eraIn } from "./recovery/recorded-era.ts";
import { hasSuccessor } from "./restart-planner.ts";
import { hasComeUp } from "./roles.ts";
import { postgresArguments } from "./settings.ts";
import { NodeSleep } from "./sleep/node-sleep.ts";
import { nodeStatus, withLeaderEndpoint } from "./status-view.ts";
import { Supervisor } from "./supervisor.ts";
import { NodeTuning } from "./tuning/node-tuning.ts";
import { Watchers } from "./watchers.ts";

const watchIntervalMs = 250;
const diskCheckIntervalMs = 1_000;
/** If an adopted Postgres hasn't answered after this time, the node reports that it isn't well. */
const adoptTimeoutMs = 2_000;

export class SidecarNode {
  readonly #options: SidecarNodeOptions;
  readonly #promises: PromiseStore;
  readonly #lives: LifeStore;
  readonly memory: MemoryStore;
  readonly decisions: LeadershipReport;
  readonly #disk: DiskCheck;
  readonly room: DiskSpaceMonitor;
  /** This is the audit trail, as coordinators have reported it. */
  readonly events: EventLog;
  readonly #shutdown = new AbortController();
  readonly #begun: Promise<void>;
  #markBegun: () => void = () => {};
  readonly tuning: NodeTuning;
  readonly data: DataDirectory;
  readonly accessLines: AccessLineFiles;
  readonly #copy: DataCopy;
  readonly dataWatch: DataWatch;
  readonly pages: PageWatch;
  readonly #runner: CoreRunner;
  readonly commands: Pick<CommandSender, "scanned" | "send">;
  readonly supervisor: Supervisor;
  readonly watchers: Watchers;
  readonly sleep: NodeSleep;
  #control: ControlStatus | null = null;
  #controlAtMs = 0;
  /** This is the last run of Postgres that has, at some moment, applied everything that was committed. */
  #freshRun = 0;
  /** This is what the core was last told about the applied ruleset. */
  #toldApplied = "";
  #systemIdentifier: string | null = null;
  /** These watch the disk and the data, so unlike the other parts they start before Postgres does. */
  readonly #monitors = new PartList();
  #seq = 0;
  /** Caches the node's status while the parts and the watchers are told of a report of Postgres, because each of them asks for it. */
  #announced: NodeStatus | undefined;
  readonly #delays = new NodeDelays();
  readonly #progress = { own: new DiskProgress(), wal: new DiskProgress() };
  readonly #hungDisk = new HungDiskGuard();
  /**
   * A Postgres that falls silent causes no event, and watchers may be in a long heartbeat interval. This timer tells
   * them.
   */
  readonly #overdue = setTimeout(() => this.watchers.publish(), 2 * overdueMs).unref();

  private constructor(options: SidecarNodeOptions, stores: NodeStores, stored: Stored) {
    const { config, paths, owner, logger } = options;
    this.#options = options;
    this.#begun = new Promise((resolve) => {
      this.#markBegun = resolve;
    });
    this.#promises = stores.promises;
    this.#lives = stores.lives;
    this.memory = stores.memory;
    this.decisions = new LeadershipReport(() => options.settings?.record, stores.memory);
    this.events = new EventLog(paths.events);
    this.#disk = new DiskCheck({
      paths,
      intervalMs: diskCheckIntervalMs,
      flushed: (ms) => {
        this.#delays.flushed(ms);
        this.#progress.own.locate(paths.diskCheck);
        this.#progress.wal.locate(`${paths.data}/pg_wal`);
      },
      checked: () => void this.dataWatch.stopIfDeleted(),
      changed: () => this.watchers.publish(),
      logger,
    });
    this.room = new DiskSpaceMonitor(this, options);
    // A copy is brought up to date from the archive without the delay.
    const delay = () =>
      this.supervisor.phase === "cloning"
        ? {}
        : this.decisions.settingsOf(config.node.id, this.#control?.ruleset?.text);
    const fresh = (): SidecarConfig => freshConfig(options, { ...this.sleep.settings, ...delay() });
    const tuning = new NodeTuning({
      config: () => this.config,
      record: () => options.settings?.record,
      owner,
    });
    this.tuning = tuning;
    this.data = new DataDirectory(config, paths, owner, stores.lives, fresh, () => tuning.tuned());
    this.accessLines = new AccessLineFiles(options, fresh);
    const hasData = (): boolean => this.data.exists();
    this.watchers = new Watchers(() => this.status());
    this.sleep = new NodeSleep(this, {
      dataDirectory: paths.data,
      backup: config.backup,
      turn: options.wakeTurn,
    });
    this.supervisor = new Supervisor({
      startOptions: {
        get binDir() {
          return fresh().postgres.binDir;
        },
        get arguments() {
          return postgresArguments(fresh(), paths, tuning.starting);
        },
        paths,
        owner,
        niceness: options.postgresNiceness,
      },
      configure: () => this.#configure(),
      hasData,
      isHeld: () => this.hold !== undefined,
      hasSuccessor: () => this.#control !== null && hasSuccessor(this.#control),
      stopTimeoutMs: config.stopTimeoutMs,
      watchIntervalMs,
      logger,
      handlers: {
        changed: () => this.#onPhase(),
        attached: (connection, status) => this.#onAttached(connection, status),
        status: (status) => this.#onStatus(status),
        crashed: (reason) => this.#onCrash(reason),
      },
    });
    const { supervisor, data } = this;
    const shutdown = this.#shutdown.signal;
    const onStatus = (status: ControlStatus): void => this.#onStatus(status);
    const life = (): string | null => this.#runner.state.incarnation;
    const recovery = () => options.settings?.record?.recovery;
    const commands = new CommandSender({ ...options, supervisor, life, shutdown, onStatus, recovery });
    this.commands = commands;
    const state = initialNode(nodeId(config.node.id), stored, hasData() ? "stopped" : "absent");
    this.#runner = new CoreRunner(state, {
      ...stores,
      supervisor,
      commands,
      shutdown,
      copy: async (leader, peer) => {
        await this.#copy.make(leader, peer);
        await this.readSystemIdentifier();
      },
      putAside: (era) => keepFormerData(this, era),
      promised: () => {
        this.sleep.promised();
        this.watchers.publish();
      },
      onEvent: options.onEvent,
      logger,
    });
    this.#copy = new DataCopy({
      data,
      directory: paths.dataNew,
      supervisor,
      backup: options.backup,
      hasArchive: (cluster) => archiveReaches(config, cluster, this.promise?.term ?? 0),
      shutdown,
      made: () => this.takeLife(),
      changed: () => this.watchers.publish(),
      logger,
    });
    this.pages = pageWatchOf(this, options);
    this.dataWatch = new DataWatch({
      directory: paths.data,
      data,
      lives: this.#lives,
      supervisor,
      found: () => options.onEvent({ kind: "dataFound" }),
      changed: () => this.watchers.publish(),
      logger,
    });
  }

  /** Throws a ConfigError if the state that the node must remember is damaged. */
  static async load(options: SidecarNodeOptions): Promise<SidecarNode> {
    const { stores, stored } = await loadStores(options);
    const node = new SidecarNode(options, stores, stored);
    node.takeEra();
    await node.pages.load();
    return node;
  }

  /**
   * Adopts or starts Postgres. Requests wait for that, because a leader that continues must not look like one that is
   * down.
   */
  async begin(): Promise<void> {
    this.#monitors.add(
      ...[this.#disk, this.room, this.pages].map(whileAwake),
      { start: () => this.dataWatch.start(), end: () => this.dataWatch.stop() },
      new PostgresFiles(this.#options, this.supervisor),
    );
    try {
      // If a monitor can't start, as with unusable certificates, Postgres must not start either.
      await this.#monitors.start(this.sleep);
      await this.#adoptOrStart();
      if (this.sleep.isSuspended) {
        this.sleep.rest();
      }
    } finally {
      this.#markBegun();
    }
  }

  /** Fulfilled when this node knows how its Postgres is. */
  get begun(): Promise<void> {
    return this.#begun;
  }

  async #adoptOrStart(): Promise<void> {
    const { logger } = this;
    if (this.data.exists() && this.supervisor.adopt()) {
      await this.supervisor.whenAttached(AbortSignal.timeout(adoptTimeoutMs));
      return;
    }
    if (!this.data.exists()) {
      logger.info("no data yet: waiting until the cluster is made, or this node is told to copy its leader");
      return;
    }
    await this.readSystemIdentifier();
    if (this.sleep.isSuspended) {
      return logger.info("this node is suspended");
    }
    if (this.memory.current.operatorStopped) {
      logger.info("an operator stopped this Postgres: it stays down until an operator starts it");
      return;
    }
    await this.supervisor
      .start()
      .catch((error: unknown) => logger.error({ err: error }, "could not start Postgres"));
  }

  get lackOfRoom(): string | undefined {
    return this.#copy.lackOfRoom;
  }

  status(): NodeStatus {
    if (this.#announced !== undefined) {
      return this.#announced;
    }
    const { current } = this.memory;
    const [ownMs, walMs] = [this.#disk.stuckMs, this.#walWriteMs()];
    const { hasBulkWork } = this.#delays;
    const { own, wal } = this.#progress;
    const diskStuckMs = Math.max(own.stuckMs(ownMs, hasBulkWork), wal.stuckMs(walMs, hasBulkWork));
    const status = nodeStatus({
      config: this.#options.config,
      sidecarVersion: this.#options.sidecarVersion,
      seq: ++this.#seq,
      phase: this.supervisor.phase,
      pid: this.supervisor.pid,
      lastExit: this.supervisor.lastExit,
      promise: this.#runner.state.promise,
      incarnation: this.#runner.state.incarnation,
      operatorStopped: current.operatorStopped,
      ledTerm: current.ledTerm,
      sleep: this.sleep.phase,
      keptRuleset: this.sleep.phase === undefined ? null : (current.sleep?.ruleset ?? null),
      settled: settledRuleset(this.#runner.state),
      control: this.#control,
      controlAgeMs: Math.round(performance.now() - this.#controlAtMs),
      diskStuckMs,
      delays: this.#delays.report(Math.max(ownMs, walMs)),
      diskFull: this.#disk.full,
      disk: this.room.report,
      // A watcher that remembered the old one would take the first upgraded nodes for another cluster.
      systemIdentifier: this.hold === undefined ? this.#systemIdentifier : null,
      clone: this.#copy.progress,
      damage: this.dataWatch.damage,
      pages: this.pages.report,
      checks: this.#options.checks?.(),
      warnings: this.#options.warnings?.(),
      job: this.#options.job?.(),
      leftFor: this.#options.leftFor?.(),
      aside: this.dataWatch.aside,
      backup: this.#options.backup?.report(),
      slots: this.#options.slots?.(),
      allSlots: this.#options.allSlots?.(),
    });
    return this.decisions.addTo(withLeaderEndpoint(status, current.follow));
  }

  /** The last report of the Postgres that is running, or null. */
  get control(): ControlStatus | null {
    return this.supervisor.connection === null ? null : this.#control;
  }

  get hold(): string | undefined {
    return this.#options.hold?.();
  }

  /** Returns the configuration with the programs and settings for the next start of Postgres. */
  get config(): SidecarConfig {
    return freshConfig(this.#options);
  }

  /** The same with the installation's own programs, and without the settings that bundles bring. */
  get configWithoutBundles(): SidecarConfig {
    return configWithoutBundles(this.#options);
  }

  /** Returns the promise that the node obeys, even if it isn't on disk yet. */
  get promise(): Promised | null {
    return this.#runner.state.promise;
  }

  get core(): NodeState {
    return this.#runner.state;
  }

  takeEra(): void {
    this.#runner.takeEra(eraIn(this.#options.settings?.record));
  }

  submit(request: NodeRequest, options: SubmitOptions): Promise<NodeAnswer> {
    return this.#runner.submit(request, options).finally(() => this.sleep.stopIfSuspended());
  }

  /** Stores a line of the audit trail, from a coordinator or another node. */
  async record(event: string): Promise<void> {
    await this.events.append(event);
    if (["backup", "verify"].includes((JSON.parse(event) as { row: string }).row)) {
      this.#options.backup?.madeElsewhere();
    }
  }

  async readSystemIdentifier(): Promise<string> {
    this.#systemIdentifier = await this.data.systemIdentifier();
    return this.#systemIdentifier;
  }

  get logger(): Logger {
    return this.#options.logger;
  }

  /** Stops the monitors, and either stops Postgres or leaves it running for the next sidecar. */
  async end(postgres: "stop" | "leave"): Promise<void> {
    void this.#monitors.end("stop");
    this.sleep.end();
    this.#shutdown.abort();
    if (postgres === "leave") {
      this.supervisor.release();
    } else {
      await this.supervisor.stop("fast");
    }
    await this.memory.flush();
  }

  /**
   * Has the effect of the end of a process: Postgres continues, and this object never again writes a file or sends a
   * command (I4).
   */
  async abandon(): Promise<void> {
    this.#runner.close();
    await Promise.all([
      this.end("leave"),
      this.supervisor.close(),
      this.#promises.close(),
      this.memory.close(),
    ]);
  }

  /**
   * Runs before each start of Postgres. The data may have been exchanged since this process last read it, for example
   * by a volume that was mounted over a copy. It must not be taken for the incarnation that was there before.
   */
  async #configure(): Promise<void> {
    await migrateNode(this.#options);
    const { incarnation } = await this.#lives.load();
    if (incarnation !== this.#runner.state.incarnation) {
      await this.takeLife();
    }
    this.#options.settings?.beforeStart(this.supervisor.lastExit);
    await this.#options.bundles?.beforeStart();
    await this.tuning.beforeStart(this.supervisor.lastExit);
    await this.accessLines.write();
    await this.data.configure();
  }

  /** Makes a running Postgres read the present settings. */
  loadSettings(): Promise<void> {
    return this.supervisor.exclusively(async () => {
      if (this.supervisor.phase === "running") {
        await this.accessLines.write();
        await this.data.writeSettings();
        this.supervisor.reload();
      }
    });
  }

  /**
   * An operator lets the present data count for another incarnation, whose own disk must not count any more. The
   * promises get a new name, which that disk doesn't know if it ever comes back to this machine.
   */
  async acceptLife(incarnation: string): Promise<void> {
    await this.#promises.rename(this.#runner.state.promise);
    await this.#lives.write(this.#options.paths.data, { incarnation, admitted: true });
    await this.takeLife();
  }

  /** Tells the core which incarnation the present data has. */
  async takeLife(): Promise<void> {
    const { incarnation, admitted } = await this.#lives.load();
    this.logger.info({ incarnation, admitted }, "life of this node's data");
    // The core must hear of the ruleset again, because what it has heard was about the previous incarnation.
    this.#toldApplied = "";
    this.#runner.step({ kind: "reborn", incarnation, copied: !admitted });
  }

  /** Is called when the first data directory of a cluster exists, and Postgres doesn't run yet. */
  async dataMade(): Promise<void> {
    await this.#options.backup?.dataMade();
  }

  cancelCopy(why: string): void {
    this.#copy.cancel(why);
  }

  /** Returns the age of a WAL write that was under way at Postgres's last report. The write may have gone on since. */
  #walWriteMs(): number {
    return this.control?.walWriteAgeMs ?? 0;
  }

  // ---- what Postgres does

  #onPhase(): void {
    this.#runner.step({ kind: "postgres", state: this.supervisor.phase });
    this.dataWatch.phaseChanged();
    this.watchers.publish();
  }

  #onCrash(reason: string): void {
    const led = this.memory.current.ledTerm !== noTerm && this.memory.current.ledTerm === this.#control?.term;
    this.logger.error({ reason, wasLeader: led, term: this.#control?.term }, "Postgres died");
    this.#options.onEvent({ kind: "crash" });
  }

  #onStatus(status: ControlStatus): void {
    const before = this.#control;
    this.#control = status;
    this.#controlAtMs = performance.now();
    this.#overdue.refresh();
    this.#delays.heard(status);
    if (status.state === "leader" && this.memory.current.ledTerm !== status.term) {
      this.memory.update({ ledTerm: status.term });
      // The node logs this itself, because the coordinator may be the command line, which keeps no log.
      this.logger.info({ term: status.term }, `${this.#options.config.node.id} leads term ${status.term}`);
    }
    if (before?.state !== status.state || before.term !== status.term) {
      this.logger.info(
        { state: status.state, term: status.term, leader: status.leader, before: before?.state },
        "Postgres's state",
      );
    }
    if (hasComeUp(status)) {
      this.#options.settings?.cameUp();
    }
    this.#tellApplied(status);
    this.#announced = this.status();
    try {
      this.#hungDisk.heard(this.supervisor.connection, this.#announced, status);
      this.#options.onEvent({ kind: "status" });
      this.watchers.publish();
    } finally {
      this.#announced = undefined;
    }
  }

  #tellApplied({ ruleset, stalenessMs }: ControlStatus): void {
    const { run } = this.supervisor;
    if (stalenessMs !== null) {
      this.#freshRun = run;
    }
    const fresh = this.#freshRun === run;
    const told = `${fresh} ${ruleset?.text ?? ""}`;
    if (told === this.#toldApplied) {
      return;
    }
    this.#toldApplied = told;
    const parsed = ruleset === null ? undefined : parseRuleset(ruleset.text);
    this.#runner.step({ kind: "applied", ruleset: parsed?.ok === true ? parsed.ruleset : null, fresh });
  }

  #onAttached(connection: ControlConnection, status: ControlStatus): void {
    this.#onStatus(status);
    this.#runner.attached(connection, status);
  }
}

function isComplete(node: SidecarNode): boolean {
  const status = node.status();
  const parsed = status.ruleset === null ? undefined : parseRuleset(status.ruleset.text);
  const ruleset = parsed?.ok === true ? parsed.ruleset : null;
  return hasReplacedOldData(status.node, { ...status, state: status.state ?? "", ruleset });
}

export function pageWatchOf(node: SidecarNode, { config, paths, logger }: SidecarNodeOptions): PageWatch {
  return new PageWatch({
    paths,
    postgres: { socketDirectory: paths.run, port: config.ports.postgres },
    incarnation: () => (["absent", "cloning"].includes(node.supervisor.phase) ? null : node.core.incarnation),
    isRunning: () => node.supervisor.phase === "running" && node.status().consistent,
    hasChecksums: () => node.data.hasChecksums(),
    hold: () => (node.hold === undefined ? undefined : "a major upgrade is under way"),
    isComplete: () => isComplete(node),
    removeAside: async (incarnation) => {
      // This waits for its turn in the supervisor, because an operator may be putting the data back at this moment.
      await node.supervisor.exclusively(() => node.data.clearAside(incarnation));
      node.dataWatch.lookAside();
    },
    changed: () => node.watchers.publish(),
    logger,
  });
}

/**
 * Puts aside the data of a node that an era has left behind, because it may have the only copy of the commits that the
 * era lacks. It never rejects: the next request to follow tries again.
 */
export async function keepFormerData(node: SidecarNode, era: number): Promise<void> {
  const allowed = (): boolean => node.data.exists() && isLeftBehind(node.core);
  try {
    await node.supervisor.changeData(allowed, "immediate", async () => {
      const directory = await node.data.keepBefore(era);
      node.logger.warn(
        { directory },
        "the cluster has gone on without this node: its data is put aside, and it is copied again",
      );
    });
    node.dataWatch.lookAside();
  } catch (error) {
    node.logger.error({ err: error }, "can't put the data aside");
  }
}
