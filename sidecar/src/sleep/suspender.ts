/**
 * On the leader, this suspends the cluster with all its shards, on request or after the idle time. attempt.ts has what
 * each leader does for that.
 */
import { randomUUID } from "node:crypto";
import { messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { manage, type OperationHandlers, type ReplyOf } from "@quorate/proto/management.ts";
import type { ShardReply, ShardRequest, SleepManner } from "@quorate/proto/shards.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import type { Part } from "../part.ts";
import { leadsWithQuorum } from "../roles.ts";
import type { ShardService } from "../shards/shard-service.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { Attempt, clientHasCome } from "./attempt.ts";
import { HistoryLength } from "./history-length.ts";
import { idleLimitMs, observersOf } from "./obstacles.ts";
import { repeatWhilePointIsOutdated, suspendTogether } from "./steps.ts";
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
  /** Returns undefined unless this cluster is a shard. */
  readonly shard?: () => ShardService | undefined;
};

const maxIdleCheckMs = 60_000;
const askMs = 5_000;

export class Suspender implements Part {
  readonly #options: SuspenderOptions;
  readonly #history = new HistoryLength();
  readonly #ended = new AbortController();
  #attempts: Promise<unknown> = Promise.resolve();
  readonly #ticker = new Ticker(maxIdleCheckMs, () => this.#tick());
  #current: { readonly id: string; readonly attempt: Attempt } | undefined;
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
      const obstacles = await repeatWhilePointIsOutdated(() =>
        this.#inTurn(force ? "forced" : "asked", signal),
      );
      if (obstacles.length > 0) {
        throw refuse(`the cluster stays awake: ${obstacles.join("; ")}. See docs/fleet.md#scale-to-zero`);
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

  /**
   * An operator's request counts as use. But home, which has the idle time, keeps opening tunnels to the other shards for
   * its restore points. There, only what is done in a tunnel counts.
   */
  touched(isTunnel = false): void {
    if (!isTunnel || this.#shard === undefined || this.#limitMs < Infinity) {
      this.#touchedAtMs = performance.now();
    }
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
    // The other shards are asked even while this one is in use, because they date their use by these questions.
    const idle = await Promise.all([this.#idleMs(), this.#shard?.sleep.idleMs(this.#members) ?? Infinity]);
    return Math.min(...idle) >= this.#limitMs ? this.#inTurn("idle", this.#ended.signal) : this.#obstacles;
  }

  get #shard(): ShardService | undefined {
    return this.#options.shard?.();
  }

  get #members(): readonly string[] | undefined {
    return this.#options.recordStore.record.shards?.names;
  }

  async #idleMs(): Promise<number> {
    return Math.min(...(await this.#uses()).map(({ idleMs }) => idleMs));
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

  #inTurn(manner: SleepManner, caller: AbortSignal): Promise<string[]> {
    const done = this.#attempts.then(() => this.#coordinate(manner, caller));
    this.#attempts = done.catch(() => undefined);
    return done;
  }

  /** Returns why the cluster stays awake. */
  async #coordinate(manner: SleepManner, caller: AbortSignal): Promise<string[]> {
    if (this.#options.node.sleep.isSuspended) {
      return [];
    }
    const id = randomUUID();
    const others = this.#shard?.sleep.parties(this.#members, id, manner) ?? [];
    const obstacles = await suspendTogether([await this.#begin(id, manner, caller), ...others]);
    return obstacles.includes(clientHasCome) ? [] : [...new Set(obstacles)];
  }

  /** An earlier attempt has lost its coordinator, or now learns that it has a rival. */
  async #begin(id: string, manner: SleepManner, caller?: AbortSignal): Promise<Attempt> {
    const { node } = this.#options;
    const earlier = this.#current?.attempt;
    const attempt = new Attempt({
      ...this.#options,
      manner,
      signal: AbortSignal.any([this.#ended.signal, ...(caller === undefined ? [] : [caller])]),
      uses: () => this.#uses(),
      others: () => this.#others,
      shard: this.#shard,
      phaseChanged: () => this.#shard?.sleep.noticed(node.status()),
    });
    this.#current = { id, attempt };
    await earlier?.take("release");
    return attempt;
  }

  /** The leader of another shard coordinates a suspension. */
  async takePart({ step, attempt: id, manner }: ShardRequest<"sleep">): Promise<ShardReply<"sleep">> {
    if (step === "use") {
      return { idleMs: await this.#idleMs(), obstacles: [] };
    }
    if (step === "check") {
      await this.#begin(id, manner);
    }
    const found =
      this.#current?.id === id ? await this.#current.attempt.take(step) : ["its leader has changed"];
    const { cluster } = this.#options.config;
    return {
      idleMs: 0,
      obstacles: found.map((each) => (each === clientHasCome ? each : `${cluster}: ${each}`)),
    };
  }
}
