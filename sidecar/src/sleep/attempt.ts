/**
 * One leader's part in one attempt to suspend the cluster. Until the last step it only holds new transactions, and that
 * hold ends by itself. The last step suspends this node, and orchestrators then suspend its followers.
 */
import { messageOf, sleep } from "@quorate/common";
import type { NodeStatus } from "@quorate/proto";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import type { SleepManner, SleepStep } from "@quorate/proto/shards.ts";
import { leadsWithQuorum } from "../roles.ts";
import type { ShardService } from "../shards/shard-service.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { archiveObstacles, cohortObstacles, laggards, observersOf } from "./obstacles.ts";
import type { Party } from "./steps.ts";
import type { SuspenderOptions } from "./suspender.ts";

type AttemptOptions = Omit<SuspenderOptions, "shard"> & {
  readonly manner: SleepManner;
  readonly signal: AbortSignal;
  readonly uses: () => Promise<ReplyOf<"use">[]>;
  /** Returns the addresses of the other nodes. */
  readonly others: () => string[];
  readonly shard: Pick<ShardService, "completePoints" | "lacksPoint" | "points"> | undefined;
  readonly phaseChanged: () => void;
};

/** This obstacle is no reason for a warning. */
export const clientHasCome = "a client has arrived";

type Check = () => Promise<string[]> | undefined;

/**
 * A suspension waits this long for a backup to end, or for a new leader to check the archive. No client waits
 * meanwhile.
 */
const readyMs = 30_000;
const sessionsMs = 2_000;
const archiveMs = 8_000;
/** This must be less than the gateway's `pool.waitMs`, so that held clients get no error. */
const holdMs = 20_000;
const pointMs = 8_000;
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

export class Attempt implements Party {
  readonly #options: AttemptOptions;
  readonly #term: NodeStatus["term"];
  /** No backup was due at this time. */
  #checkedAtMs = Date.now();
  readonly #ender = new AbortController();
  readonly #over: AbortSignal;
  /** It is set when gateways begin to hold their clients, and is fulfilled when they no longer do. */
  #draining: Promise<void> | undefined;

  constructor(options: AttemptOptions) {
    this.#options = options;
    this.#term = options.node.status().term;
    this.#over = AbortSignal.any([options.signal, this.#ender.signal]);
  }

  async take(step: SleepStep): Promise<string[]> {
    try {
      void (step === "release" || this.#over.throwIfAborted());
      return await this.#steps[step]();
    } catch (error) {
      return [messageOf(this.#over.aborted ? this.#over.reason : error)];
    }
  }

  readonly #steps: Record<SleepStep, () => Promise<string[]>> = {
    check: () => this.#check(),
    point: () => this.#pass(() => this.#point()),
    drain: () => this.#drain(),
    hold: () => this.#hold(),
    confirm: () =>
      this.#pass(
        () => this.#within(sessionsMs, this.#options.shard?.lacksPoint()),
        () => this.#shedWal(),
      ),
    stop: () => this.#stop(),
    release: () => this.#release(),
  };

  /** Returns the obstacles of the first check that has some. Force overrides them. */
  async #pass(...checks: Check[]): Promise<string[]> {
    for (const check of checks) {
      const obstacles = (await check()?.catch((error: unknown) => [messageOf(error)])) ?? [];
      this.#over.throwIfAborted();
      if (obstacles.length > 0) {
        if (this.#options.manner !== "forced") {
          return obstacles;
        }
        this.#options.node.logger.warn({ obstacles }, "suspending by force");
      }
    }
    return [];
  }

  async #check(): Promise<string[]> {
    const { node, questions, forbidden, manner } = this.#options;
    const status = node.status();
    const never = forbidden() ?? (leadsWithQuorum(status) ? undefined : `${status.node} doesn't lead`);
    if (never !== undefined || manner === "forced") {
      return never === undefined ? [] : [never];
    }
    return await this.#pass(
      () => untilNone(() => this.#unready(), manner === "idle" ? 0 : readyMs, this.#over),
      () => questions.losses(this.#over),
    );
  }

  async #unready(): Promise<string[]> {
    const { uses, node, recordStore } = this.#options;
    this.#checkedAtMs = Date.now();
    const busy = (await uses()).flatMap((each) => each.busy);
    const status = node.status();
    const { unknown } = observersOf(status, recordStore.record);
    return [...cohortObstacles(status), ...unknown, ...archiveObstacles(status), ...busy];
  }

  /** Lost shards can be restored only up to their newest common point, and none is made while they sleep. */
  #point(): ReturnType<Check> {
    const { shard, manner } = this.#options;
    const isHeld = this.#draining !== undefined;
    return isHeld || manner !== "forced"
      ? this.#within(isHeld ? pointMs : readyMs, shard?.completePoints())
      : undefined;
  }

  /** The work on the restore point goes on, so a later attempt finds it done. */
  #within(limitMs: number, work: ReturnType<Check>): ReturnType<Check> {
    const late = ["the restore point of all shards isn't complete yet"];
    return work && Promise.race([work, sleep(limitMs, this.#over).then(() => late)]);
  }

  /**
   * This comes before Postgres holds transactions. The hold would also stop a gateway's own queries, whose sessions would
   * then stay.
   */
  async #drain(): Promise<string[]> {
    const { node, manner, phaseChanged } = this.#options;
    if (node.status().quiesced) {
      return ["the leader is handing over"];
    }
    const untilOver = async (wanted: AbortSignal): Promise<void> => {
      phaseChanged();
      if (manner === "idle") {
        wanted.addEventListener("abort", () => this.#ender.abort(new Error(clientHasCome)));
      }
      await sleep(holdMs, this.#over).catch(() => undefined);
      this.#ender.abort(new Error("its checks took too long"));
      if (node.sleep.phase === "draining") {
        // If this fails, the hold ends by its own limit.
        await this.#quiesce(false, AbortSignal.timeout(askMs)).catch(() => undefined);
      }
    };
    this.#draining ??= node.sleep.draining(untilOver).then(phaseChanged);
    return await this.#pass(() => this.#untilUnused());
  }

  /** Gateways have closed their idle connections. So a session that stays has something to lose. */
  #untilUnused(forMs = sessionsMs): Promise<string[]> {
    const { uses, questions, shard } = this.#options;
    const look = async (): Promise<string[]> => [
      ...(await uses()).flatMap((each) => each.sessions),
      ...(shard === undefined ? [] : await questions.inDoubt()),
    ];
    return untilNone(look, forMs, this.#over);
  }

  #quiesce(on: boolean, signal: AbortSignal): ReturnType<SidecarNode["submit"]> {
    return this.#options.node.submit(
      { kind: "quiesce", term: this.#term, on, timeoutMs: holdMs },
      { signal, timeoutMs: sessionsMs },
    );
  }

  async #hold(): Promise<string[]> {
    const { node, questions } = this.#options;
    const held = await this.#quiesce(true, this.#over);
    let endLsn: bigint | undefined;
    const caughtUp = async (): Promise<string[]> => {
      await node.supervisor.refresh(askMs);
      endLsn ??= node.status().flushedLsn ?? 0n;
      return laggards(node.status(), endLsn);
    };
    return await this.#pass(
      async () =>
        held.kind === "done" ? [] : ["a transaction doesn't end", ...(await this.#untilUnused(0))],
      () => this.#untilUnused(),
      () => questions.losses(this.#over),
      () => this.#archive(this.#over),
      () => untilNone(caughtUp, sessionsMs, this.#over),
    );
  }

  async #stop(): Promise<string[]> {
    const { node, manner, shard } = this.#options;
    // With force, a transaction on any shard may still commit after the step "confirm".
    const hasPoint = manner !== "forced" && shard?.points !== undefined;
    const problem =
      node.status().quiesced || manner === "forced"
        ? node.sleep.suspend(this.#term, this.#checkedAtMs, hasPoint)
        : "the leader no longer holds new transactions";
    await this.#release();
    return problem === null ? [] : [problem];
  }

  async #release(): Promise<string[]> {
    this.#ender.abort(new Error("another suspension has begun"));
    await this.#draining;
    return [];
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
  async #shedWal(): Promise<string[]> {
    const { node, manner } = this.#options;
    if (manner !== "forced") {
      const others = this.#options.others().map((address) => manage(address, "shedWal", {}, sessionsMs));
      await Promise.allSettled([node.sleep.shedWal(), ...others]);
    }
    return [];
  }
}
