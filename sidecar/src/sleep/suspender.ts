/**
 * On the leader, this suspends the cluster, on request or after the idle time. Until the last step it only holds new
 * transactions, and that hold ends by itself. The last step suspends this node, and orchestrators then suspend the
 * others.
 */
import { messageOf, sleep } from "@quorate/common";
import { Ticker } from "@quorate/common/internal/ticker.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage, type OperationHandlers, type ReplyOf } from "@quorate/proto/management.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import type { Part } from "../part.ts";
import { leadsWithQuorum } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { HistoryLength } from "./history-length.ts";
import { archiveObstacles, cohortObstacles, idleLimitMs, laggards, observersOf } from "./obstacles.ts";
import type { SuspendQueries } from "./suspend-queries.ts";

export type SuspenderOptions = {
  readonly config: SidecarConfig;
  readonly node: SidecarNode;
  readonly recordStore: RecordStore;
  readonly questions: SuspendQueries;
  /** Returns why this cluster can't be suspended, not even by force. */
  readonly forbidden: () => string | undefined;
  /** Returns the work of this node that ends by itself, and that a suspension waits for. */
  readonly busy: () => string[];
  readonly runsWorkflow?: () => boolean;
};

type Manner = "idle" | "asked" | "forced";

/**
 * A suspension waits this long for a backup to end, or for a new leader to check the archive. No client waits
 * meanwhile.
 */
const readyMs = 30_000;
const sessionsMs = 2_000;
const archiveMs = 8_000;
/** This must be less than the gateway's `pool.waitMs`, so that held clients get no error. */
const holdMs = 20_000;
const maxIdleCheckMs = 60_000;
const askMs = 5_000;

/** Polls until there is no obstacle. Returns those that are left when the time is over. */
async function untilNone(
  look: () => Promise<string[]>,
  forMs: number,
  signal: AbortSignal,
): Promise<string[]> {
  const endMs = performance.now() + forMs;
  for (let pauseMs = 20; ; pauseMs = Math.min(2 * pauseMs, forMs / 20)) {
    signal.throwIfAborted();
    const found = await look();
    if (found.length === 0 || performance.now() >= endMs) {
      return found;
    }
    await sleep(pauseMs, signal);
  }
}

export class Suspender implements Part {
  readonly #options: SuspenderOptions;
  readonly #history = new HistoryLength();
  readonly #ended = new AbortController();
  #attempts: Promise<unknown> = Promise.resolve();
  readonly #ticker = new Ticker(maxIdleCheckMs, () => this.#tick());
  #touchedAtMs = 0;
  #obstacles: readonly string[] = [];

  constructor(options: SuspenderOptions) {
    this.#options = options;
  }

  readonly handlers: Pick<OperationHandlers, "suspend" | "putSleep" | "use" | "shedWal"> = {
    shedWal: () => this.#options.node.sleep.shedWal().then(() => ({})),
    use: () => this.#use(),
    putSleep: async (wish) => {
      const forbidden = this.#options.forbidden();
      if (forbidden !== undefined && (wish.ordered || wish.afterSeconds)) {
        throw refuse(forbidden);
      }
      await this.#options.recordStore.change((stored) => ({
        ...stored,
        record: { ...stored.record, sleep: { ...stored.record.sleep, ...wish } },
      }));
      void this.#ticker.stop();
      this.noticed();
      return {};
    },
    suspend: async ({ force }, signal) => {
      const obstacles = await this.#inTurn(force ? "forced" : "asked", signal);
      if (obstacles.length > 0) {
        throw refuse(`the cluster stays awake: ${obstacles.join("; ")}. See docs/suspend.md`);
      }
      return {};
    },
  };

  /** `quorate status` shows these. */
  get warnings(): string[] {
    const { node } = this.#options;
    const shown = this.#ticker.isStarted ? this.#obstacles : [];
    return [
      ...shown.map((each) => `the cluster is idle, but stays awake: ${each}`),
      ...this.#history.warnings(nodePaths(node.config.dir).data, node.promise?.term ?? 0),
    ];
  }

  /** An operator's request counts as use. */
  touched(): void {
    this.#touchedAtMs = performance.now();
  }

  /** The ticker runs only on a leader for which an idle time is set. */
  noticed(): void {
    if (!this.#ticker.isStarted && this.#watches()) {
      this.#ticker.start(this.#idleCheckMs);
    }
  }

  async #tick(): Promise<number> {
    this.#obstacles = await this.#suspendIfIdle().catch((error: unknown) => [messageOf(error)]);
    if (!this.#watches()) {
      void this.#ticker.stop();
    }
    return this.#idleCheckMs;
  }

  get #idleCheckMs(): number {
    return Math.min(this.#limitMs / 4, maxIdleCheckMs);
  }

  end(): void {
    this.#ended.abort();
    void this.#ticker.stop();
  }

  get #limitMs(): number {
    return idleLimitMs(this.#options.recordStore.record.sleep, this.#options.config.suspendAfterSeconds);
  }

  #watches(): boolean {
    return (
      this.#limitMs < Infinity && !this.#ended.signal.aborted && leadsWithQuorum(this.#options.node.status())
    );
  }

  async #suspendIfIdle(): Promise<readonly string[]> {
    if (!this.#watches()) {
      return [];
    }
    const uses = await this.#uses();
    return uses.every(({ idleMs }) => idleMs >= this.#limitMs)
      ? this.#inTurn("idle", this.#ended.signal)
      : this.#obstacles;
  }

  async #use(): Promise<ReplyOf<"use">> {
    const { questions, busy, config } = this.#options;
    const { idleMs, sessions } = await questions.use();
    const here = (each: string): string => `${each} on ${config.node.id}`;
    return {
      idleMs: Math.min(idleMs, performance.now() - this.#touchedAtMs),
      sessions: sessions.map(here),
      busy: busy().map(here),
      runsWorkflow: this.#options.runsWorkflow?.() ?? false,
    };
  }

  get #others(): string[] {
    const { recordStore, node } = this.#options;
    return [...recordStore.peers, ...observersOf(node.status(), recordStore.record).addresses];
  }

  /** All nodes are asked, because reads on followers count as use, too. */
  #uses(): Promise<ReplyOf<"use">[]> {
    const ask = (address: string) =>
      manage(address, "use", {}, askMs).catch((error: unknown) => {
        const unknown = [`the node at ${address} can't be asked (${messageOf(error)})`];
        return { idleMs: Infinity, sessions: unknown, busy: unknown };
      });
    return Promise.all([this.#use(), ...this.#others.map(ask)]);
  }

  #inTurn(manner: Manner, caller: AbortSignal): Promise<string[]> {
    const done = this.#attempts.then(() =>
      this.#attempt(manner, AbortSignal.any([caller, this.#ended.signal])),
    );
    this.#attempts = done.catch(() => undefined);
    return done;
  }

  /** Returns why the cluster stays awake. */
  async #attempt(manner: Manner, signal: AbortSignal): Promise<string[]> {
    const { node, questions, forbidden } = this.#options;
    if (node.sleep.isSuspended) {
      return [];
    }
    const status = node.status();
    const never = forbidden() ?? (leadsWithQuorum(status) ? undefined : `${status.node} doesn't lead`);
    if (never !== undefined) {
      return [never];
    }
    if (manner !== "forced") {
      const unready = await untilNone(() => this.#unready(), manner === "idle" ? 0 : readyMs, signal);
      const obstacles = unready.length > 0 ? unready : await questions.losses(signal);
      if (obstacles.length > 0) {
        return obstacles;
      }
    }
    if (node.status().quiesced) {
      return ["the leader is handing over"];
    }
    return await node.sleep.draining(async (wanted) => {
      const late = AbortSignal.timeout(holdMs);
      const over = AbortSignal.any([signal, late, ...(manner === "idle" ? [wanted] : [])]);
      try {
        // This comes before Postgres holds transactions. The hold would also stop a gateway's own queries, whose
        // sessions would then stay.
        const left = await untilNone(() => this.#sessions(), sessionsMs, over);
        return left.length > 0 && manner !== "forced" ? left : await this.#drain(status, manner, over);
      } catch (error) {
        const why = late.aborted ? "its checks took too long" : messageOf(error);
        return manner === "idle" && wanted.aborted ? [] : [why];
      } finally {
        if (node.sleep.phase === "draining") {
          await this.#quiesce(status, false, this.#ended.signal);
        }
      }
    });
  }

  async #sessions(): Promise<string[]> {
    return (await this.#uses()).flatMap((each) => each.sessions);
  }

  async #unready(): Promise<string[]> {
    const busy = (await this.#uses()).flatMap((each) => each.busy);
    const status = this.#options.node.status();
    const { unknown } = observersOf(status, this.#options.recordStore.record);
    return [...cohortObstacles(status), ...unknown, ...archiveObstacles(status), ...busy];
  }

  #quiesce({ term }: NodeStatus, on: boolean, signal: AbortSignal): ReturnType<SidecarNode["submit"]> {
    return this.#options.node.submit(
      { kind: "quiesce", term, on, timeoutMs: holdMs },
      { signal, timeoutMs: sessionsMs },
    );
  }

  /** Gateways have closed their idle connections. So a session that stays has something to lose. */
  async #drain(status: NodeStatus, manner: Manner, signal: AbortSignal): Promise<string[]> {
    const { node, questions } = this.#options;
    const checkedAtMs = Date.now();
    const held = await this.#quiesce(status, true, signal);
    let endLsn: bigint | undefined;
    const caughtUp = async (): Promise<string[]> => {
      await node.supervisor.refresh(askMs);
      endLsn ??= node.status().flushedLsn ?? 0n;
      return laggards(node.status(), endLsn);
    };
    const sessions = () => this.#sessions();
    const steps = [
      async () => (held.kind === "done" ? [] : ["a transaction doesn't end", ...(await sessions())]),
      () => untilNone(sessions, sessionsMs, signal),
      () => questions.losses(signal),
      () => this.#archive(signal),
      () => untilNone(caughtUp, sessionsMs, signal),
      () => this.#shedWal(manner),
      async () => (node.status().quiesced ? [] : ["the leader no longer holds new transactions"]),
    ];
    for (const step of steps) {
      const obstacles = await step().catch((error: unknown) => [messageOf(error)]);
      signal.throwIfAborted();
      if (obstacles.length > 0) {
        if (manner !== "forced") {
          return obstacles;
        }
        node.logger.warn({ obstacles }, "suspending by force");
      }
    }
    const problem = node.sleep.suspend(status.term, checkedAtMs);
    return problem === null ? [] : [problem];
  }

  /**
   * The segment is closed even without an archive, because each wake copies the open segment, and Postgres removes
   * only closed ones.
   */
  async #archive(signal: AbortSignal): Promise<string[]> {
    const { config, questions } = this.#options;
    await questions.closeSegment();
    return config.backup === undefined
      ? []
      : await untilNone(() => questions.unarchived(), archiveMs, signal);
  }

  /**
   * Drops the WAL that was kept for others, except in a forced suspension, after which a member or the archive may
   * still need it. A failure only costs disk space.
   */
  async #shedWal(manner: Manner): Promise<string[]> {
    const { node } = this.#options;
    if (manner !== "forced") {
      const others = this.#others.map((address) => manage(address, "shedWal", {}, sessionsMs));
      await Promise.allSettled([node.sleep.shedWal(), ...others]);
    }
    return [];
  }
}
