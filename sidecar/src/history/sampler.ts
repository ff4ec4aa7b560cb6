/**
 * Reads the node's Postgres every few seconds. The readings give the warnings of `quorate status` and the metrics, and
 * every `sampleMs` they become one sample of the history (docs/internals/decisions.md#0057-history-on-each-node).
 */
import { messageOf } from "@quorate/common";
import { Ticker, untilBeatMs } from "@quorate/common/ticker.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { whyNoSessions } from "@quorate/consensus";
import { lagSecondsOf, type NodeStatus, type NodeWarning } from "@quorate/proto";
import { sampleMs } from "@quorate/proto/history-figures.ts";
import type { SampledBlocker } from "@quorate/proto/history-operations.ts";
import type { FullPool, Usage } from "@quorate/proto/query-usage.ts";
import type { Registry } from "prom-client";
import { isLockTableFull, isRefusal, reasonOf, superuserConfig } from "../checks/sessions.ts";
import type { Part } from "../part.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import {
  type Activity,
  ActivityReader,
  type Counters,
  type FileSetting,
  type Unread,
  whyUnread,
} from "./activity.ts";
import { longestWaitSeconds, registerActivityMetrics, type Sampled } from "./activity-metrics.ts";
import { DiskTrend } from "./disk-trend.ts";
import { clientFigures, costsOf, type GatewayCosts } from "./gateway-costs.ts";
import { growthOf, Interval } from "./interval.ts";
import { lockTableWarning, withNames } from "./lock-table.ts";
import { settingMarks } from "./marks.ts";
import type { NodeHistory } from "./node-history.ts";
import { blockerOf, pileUpsOf } from "./pile-ups.ts";
import {
  type BlockedSince,
  blockedSinceAfter,
  connectionWarning,
  diskWarning,
  lockWarning,
  missingFiguresWarning,
  poolWarning,
  transactionWarning,
  type Warning,
} from "./warnings.ts";

export type SamplerOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly node: SidecarNode;
  readonly history: NodeHistory;
  readonly registry: Registry;
  /** The nodes of a shared process read at different times, so that the process is never busy for long. */
  readonly offsetMs: number;
  readonly xidAge: () => number;
  /** The connections that gateways have open to this node, and those that they leave to others. */
  readonly connections: () => { readonly pooled: number; readonly reserved: number };
  /** Returns what gateways have reported to this node since the last call. */
  readonly usage: () => Usage;
  readonly fullPools: () => readonly FullPool[];
  /** Returns what the gateways' reports say about the failures of their clients. */
  readonly clientWarnings: () => readonly Warning[];
  /** Returns the warnings that only go into its metrics, because another part reports them. */
  readonly otherWarnings?: () => readonly NodeWarning[];
  /** Returns the metrics of the node's own gateway, or an empty text. */
  readonly gatewayMetrics: () => Promise<string>;
};

/** While no client is connected, there is only one reading for each sample. */
const readMs = 5_000;
/** If Postgres runs but doesn't answer, the last reading's warnings stay for this time. */
const staleMs = 30_000;
const maxBlockers = 3;

type Reading = {
  readonly activity: Activity;
  readonly atMs: number;
  readonly status: Pick<NodeStatus, "pid" | "state" | "term" | "flushedLsn">;
  readonly warnings: readonly Warning[];
};

export class Sampler implements Part, Sampled {
  readonly #options: SamplerOptions;
  readonly #reader: ActivityReader;
  readonly #ticker = new Ticker(readMs, () => this.#tick());
  readonly #trend = new DiskTrend();
  readonly #count: (grown: Counters) => void;
  #period = { startMs: 0, interval: new Interval(), blockers: new Map<number, SampledBlocker>() };
  #last: Reading | undefined;
  #blockedSince: BlockedSince = new Map();
  #settings: { readonly loadedMs: number; readonly all: readonly FileSetting[] } | undefined;
  #warned: readonly Warning[] = [];
  #lockTable: { readonly pid: number | null; readonly warning: Warning } | undefined;
  #problem = "";
  /** What the last two readings lacked. A single failure is no reason for a warning. */
  #unread: readonly [Unread, Unread] = [{}, {}];
  diskFullInSeconds: number | undefined;

  constructor(options: SamplerOptions) {
    this.#options = options;
    this.#reader = new ActivityReader(() => superuserConfig(options), options.config.app.database);
    this.#count = registerActivityMetrics(options.registry, this, options.otherWarnings);
  }

  suspend(isSuspended: boolean): void {
    if (isSuspended) {
      this.end();
    } else if (!this.#ticker.isStarted) {
      this.#beginPeriod();
      this.#ticker.start(this.#untilNextMs(readMs));
    }
  }

  /** It doesn't wait for a reading that is under way, because Postgres may hang. */
  end(): void {
    void this.#ticker.stop().then(() => this.#ticker.isStarted || this.#reader.close());
    this.#reader.close();
    this.#last = this.#lockTable = undefined;
    this.#unread = [{}, {}];
    this.diskFullInSeconds = undefined;
  }

  /** Returns the last reading, unless it is old or of another run or role of Postgres. */
  #current(): Reading | undefined {
    const [last, { control }] = [this.#last, this.#options.node];
    const isSame = last?.status.pid === control?.pid && last?.status.state === control?.state;
    return last !== undefined && isSame && performance.now() - last.atMs < staleMs ? last : undefined;
  }

  get activity(): Activity | undefined {
    return this.#current()?.activity;
  }

  get statusWarnings(): readonly Warning[] {
    const full = this.#lockTable;
    const [before, last] = this.#unread;
    return [
      ...(full !== undefined && full.pid === this.#options.node.control?.pid ? [full.warning] : []),
      ...this.#options.clientWarnings(),
      ...(this.#current()?.warnings ?? []),
      ...poolWarning(this.#options.fullPools()),
      ...diskWarning(this.diskFullInSeconds ?? Infinity),
      ...missingFiguresWarning(Object.keys(before).length > 0 ? last : {}),
    ];
  }

  get lagSeconds(): number | undefined {
    const status = this.#options.node.status();
    return status.state === "leader" ? 0 : lagSecondsOf(status);
  }

  /** The fraction keeps the ticker from moving the time to its own beat. */
  #untilNextMs(periodMs: number): number {
    return untilBeatMs(periodMs, Date.now() - this.#options.offsetMs) + 0.5;
  }

  /** A timer may fire a little early. */
  #periodStartMs(): number {
    return Math.floor((Date.now() - this.#options.offsetMs + 500) / sampleMs) * sampleMs;
  }

  #beginPeriod(): void {
    this.#period = { startMs: this.#periodStartMs(), interval: new Interval(), blockers: new Map() };
  }

  async #tick(): Promise<number> {
    const { node, history } = this.#options;
    const startMs = this.#periodStartMs();
    const [isOver, status] = [startMs !== this.#period.startMs, node.status()];
    const costs = isOver ? this.#gatewayCosts(startMs - this.#period.startMs) : undefined;
    let failure: unknown;
    let unread: Unread;
    try {
      this.#noteStatus(status, isOver);
      unread = await this.#read(status);
      this.#problem = "";
    } catch (error) {
      if (this.#problem !== messageOf(error)) {
        node.logger.debug(`can't sample Postgres for the history: ${messageOf(error)}`);
      }
      this.#problem = messageOf(error);
      failure = error;
      // A server that lets nobody in has an alarm of its own.
      unread = isRefusal(error) && whyNoSessions(status) === undefined ? { sessions: reasonOf(error) } : {};
    }
    await this.#noteLockTable(status, failure);
    if (!this.#ticker.isStarted) {
      return readMs;
    }
    this.#unread = [this.#unread[1], unread];
    this.#announce();
    if (isOver) {
      const { interval, blockers } = this.#period;
      this.#beginPeriod();
      const { figures = {}, queries = [], tenants = [] } = (await costs) ?? {};
      interval.add(figures);
      const worst = [...blockers.values()].sort((a, b) => b.waiting - a.waiting).slice(0, maxBlockers);
      history.sample({
        at: startMs - sampleMs,
        figures: interval.figures,
        queries,
        tenants,
        blockers: worst,
      });
    }
    history.flush(status);
    return this.#untilNextMs(this.activity?.clients === 0 && this.#warned.length === 0 ? sampleMs : readMs);
  }

  /** A login needs more locks than a reading, so it may fail while the reading still works. */
  async #noteLockTable(status: NodeStatus, failure: unknown): Promise<void> {
    const refusesLogins = whyNoSessions(status)?.reason.includes("max_locks_per_transaction") === true;
    const isFull = isLockTableFull(failure);
    const holder =
      isFull || refusesLogins ? await this.#reader.lockHolder().catch(() => undefined) : undefined;
    // The check of logins notices the end a little later. By then the holder of most locks is an innocent session.
    const isStillFull = refusesLogins && holder !== undefined && holder.locks > Number(holder.setting);
    if (!isFull && !isStillFull) {
      this.#lockTable = undefined;
      return;
    }
    const named = holder && (await withNames(holder));
    this.#lockTable = {
      pid: status.pid,
      warning: lockTableWarning(status.node, status.state === "leader", named),
    };
  }

  /** Without a gateway that reports, the number of statements is unknown, and not 0. */
  async #gatewayCosts(periodMs: number): Promise<GatewayCosts> {
    const { node, usage, gatewayMetrics } = this.#options;
    const taken = usage();
    const isKnown = taken.total.calls > 0 || node.watchers.gateways.some(({ answers }) => answers);
    const costs = isKnown ? costsOf(taken, periodMs) : undefined;
    return { ...costs, figures: { ...costs?.figures, ...clientFigures(await gatewayMetrics()) } };
  }

  #noteStatus(status: NodeStatus, isOver: boolean): void {
    const { state, disk, commitLsn, flushedLsn, followers } = status;
    // A follower doesn't know how much it hasn't received, so the leader measures the lag in bytes.
    const lags = followers
      .filter(({ node }) => status.replayDelays?.[node] === undefined)
      .map(({ appliedLsn }) => Number((commitLsn ?? 0n) - (appliedLsn ?? commitLsn ?? 0n)));
    const isDelayed = status.replayDelays?.[status.node] !== undefined;
    this.#period.interval.add({
      diskFreeBytes: disk?.freeBytes,
      lagBytes: state === "leader" && flushedLsn !== null ? Math.max(0, ...lags) : undefined,
      lagSeconds: isDelayed ? undefined : lagSecondsOf(status),
    });
    if (disk !== undefined && (isOver || this.diskFullInSeconds === undefined)) {
      this.diskFullInSeconds = this.#trend.note(disk, performance.now());
    }
  }

  /** Returns the parts that it could not read. */
  async #read(status: NodeStatus): Promise<Unread> {
    if (status.postgres !== "running" || !status.consistent || status.sleep !== undefined) {
      this.#reader.close();
      return {};
    }
    const activity = await this.#reader.read();
    const [atMs, nowMs] = [performance.now(), Date.now()];
    const pileUps = pileUpsOf(activity.locks);
    this.#blockedSince = blockedSinceAfter(this.#blockedSince, pileUps, nowMs);
    const locks = { sessions: activity.locks, pileUps, blockedSince: this.#blockedSince, nowMs };
    const warnings = [
      ...lockWarning({ ...locks, leads: status.state === "leader" }),
      ...transactionWarning(activity),
      ...connectionWarning(activity, this.#options.connections()),
    ];
    const before = this.#last;
    this.#last = { activity, atMs, status, warnings };
    this.#noteFigures(before, this.#last);
    const { blockers } = this.#period;
    for (const blocker of pileUps.slice(0, maxBlockers).map(blockerOf)) {
      const known = blockers.get(blocker.pid);
      blockers.set(blocker.pid, known !== undefined && known.waiting > blocker.waiting ? known : blocker);
    }
    if (activity.startedMs !== before?.activity.startedMs) {
      this.#options.history.started(activity.startedMs);
    }
    return this.#noteSettings(activity).then(
      () => activity.unread,
      (error: unknown) => ({ ...activity.unread, settings: whyUnread(error) }),
    );
  }

  #noteFigures(before: Reading | undefined, { activity, atMs, status }: Reading): void {
    const { interval } = this.#period;
    interval.add({
      connections: activity.connections,
      activeSessions: activity.active,
      idleInTransaction: activity.idleInTransaction,
      lockWaits: activity.lockWaits,
      lockWaitSeconds: longestWaitSeconds(activity),
      transactionSeconds: activity.oldest?.seconds ?? 0,
      xminAge: activity.xminAge,
      xidAge: this.#options.xidAge() || undefined,
    });
    // After a restart the counters may or may not begin at 0, so the first reading only gives the new base.
    if (before?.activity.startedMs !== activity.startedMs) {
      return;
    }
    const grown = growthOf(before.activity.databases, activity.databases);
    this.#count(grown);
    const { tempFiles: _, ...amounts } = grown;
    const [from, to] = [before.status.flushedLsn, status.flushedLsn];
    const hasLed =
      status.state === "leader" && before.status.state === "leader" && from !== null && to !== null;
    interval.addAmounts({ ...amounts, walBytes: hasLed ? Number(to - from) : undefined }, atMs - before.atMs);
  }

  async #noteSettings({ loadedMs }: Activity): Promise<void> {
    const before = this.#settings;
    if (before?.loadedMs !== loadedMs) {
      const all = await this.#reader.settings();
      this.#settings = { loadedMs, all };
      this.#options.history.mark(settingMarks(before?.all ?? all, all));
    }
  }

  /** Tells the watchers of a change of the warnings, and marks and logs their beginning and their end. */
  #announce(): void {
    const { node, history } = this.#options;
    const [before, now] = [this.#warned, this.statusWarnings];
    this.#warned = now;
    const lacking = (from: readonly Warning[], those: readonly Warning[]): Warning[] =>
      those.filter(({ kind }) => !from.some((each) => each.kind === kind));
    for (const { kind, reason } of lacking(before, now)) {
      node.logger.warn({ warning: kind }, reason);
      history.mark([{ what: "warning", text: `${kind.replaceAll("_", " ")}: ${reason}` }]);
    }
    for (const { kind } of lacking(now, before)) {
      node.logger.info({ warning: kind }, "a warning has ended");
      history.mark([{ what: "warning", text: `${kind.replaceAll("_", " ")}: the warning has ended` }]);
    }
    if (before.length + now.length > 0) {
      node.watchers.publish();
    }
  }
}
