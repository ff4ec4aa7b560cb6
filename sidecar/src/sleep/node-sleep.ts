/** Suspends and wakes one node. lib/consensus/src/sleep.ts says when that is allowed. */

import type { Logger } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { noTerm, type Promised, sleepOf, suspendProblem, type Term, woken } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { nextWorkMs } from "../backup/backup-schedule.ts";
import { missingVolume } from "../damage.ts";
import type { KeptSleep, MemoryStore } from "../node-memory.ts";
import type { WakeTurn } from "../process-host.ts";
import type { Supervisor } from "../supervisor.ts";
import { removeOldHistories } from "./old-histories.ts";

/** A node wakes at least this often, because only a running Postgres shows that its data still works. */
const maxSleepMs = 24 * 3_600_000;
const pollMs = 30_000;
const shedMs = 10_000;

export type NodeSleepOptions = {
  readonly dataDirectory: string;
  readonly backup: BackupConfig | undefined;
  readonly turn: WakeTurn | undefined;
};

/** What suspending and waking need of the `SidecarNode`. */
interface SleepingNode {
  readonly memory: MemoryStore;
  readonly promise: Promised | null;
  readonly supervisor: Supervisor;
  readonly watchers: { publish(): void };
  readonly logger: Logger;
  status(): NodeStatus;
  loadSettings(): Promise<void>;
}

export class NodeSleep {
  readonly #node: SleepingNode;
  readonly #options: NodeSleepOptions;
  readonly #listeners: ((isSuspended: boolean) => void)[] = [];
  #drain: AbortController | undefined;
  /** It doesn't wait for a check, so that a volume that hangs doesn't keep the node from waking on time. */
  readonly #ticker = new Ticker(pollMs, () => void this.look());
  #shedding: NodeJS.Timeout | undefined;

  constructor(node: SleepingNode, options: NodeSleepOptions) {
    this.#node = node;
    this.#options = options;
  }

  get #mark(): KeptSleep | null {
    return this.#node.memory.current.sleep ?? null;
  }

  get #promisedTerm(): Term {
    return this.#node.promise?.term ?? noTerm;
  }

  get phase(): NodeStatus["sleep"] {
    return sleepOf(this.#mark, this.#promisedTerm) ?? (this.#drain === undefined ? undefined : "draining");
  }

  get isSuspended(): boolean {
    return this.phase === "suspended";
  }

  get isSuspendedWithPoint(): boolean {
    return this.isSuspended && this.#mark?.hasPoint === true;
  }

  get settings(): Settings {
    return this.#shedding === undefined ? {} : { wal_keep_size: 0, wal_recycle: false };
  }

  /** If Postgres stops within seconds, its last checkpoint removes the WAL that it kept for other nodes. */
  shedWal(): Promise<void> {
    this.#shedNoMore();
    this.#shedding = setTimeout(() => {
      this.#shedNoMore();
      const { logger } = this.#node;
      this.#node.loadSettings().catch((error) => logger.error({ err: error }, "could not load the settings"));
    }, shedMs).unref();
    return this.#node.loadSettings();
  }

  #shedNoMore(): void {
    clearTimeout(this.#shedding);
    this.#shedding = undefined;
  }

  /** The listener hears the present state at once, and then each change. */
  subscribe(listener: (isSuspended: boolean) => void): void {
    this.#listeners.push(listener);
    listener(this.isSuspended);
  }

  /** During `work`, gateways close their idle connections. `wanted` is aborted when a client needs the node. */
  async draining<T>(work: (wanted: AbortSignal) => Promise<T>): Promise<T> {
    this.#drain = new AbortController();
    this.#node.watchers.publish();
    try {
      return await work(this.#drain.signal);
    } finally {
      this.#drain = undefined;
      this.#node.watchers.publish();
    }
  }

  /**
   * Returns why the node can't be suspended, or null if Postgres is being stopped. A crash before the mark is on disk
   * only leaves the node awake. `checkedAtMs` is a time at which no backup was due.
   */
  suspend(term: Term, checkedAtMs = Date.now(), hasPoint = false): string | null {
    const problem = suspendProblem(this.#mark, this.#promisedTerm, term);
    if (problem !== null || this.isSuspended) {
      return problem;
    }
    const { ruleset } = this.#node.status();
    const { backup } = this.#options;
    const wakeAtMs = Math.min(
      Date.now() + maxSleepMs,
      backup === undefined ? Infinity : nextWorkMs(backup, checkedAtMs),
    );
    const kept = ruleset && { version: ruleset.version, text: ruleset.text };
    this.#node.memory.update({
      sleep: { term, phase: "suspended", wakeAtMs, ruleset: kept, ...(hasPoint && { hasPoint }) },
    });
    this.#node.logger.info({ term, until: new Date(wakeAtMs).toISOString() }, "suspended");
    this.rest();
    removeOldHistories(this.#options.dataDirectory).catch((error: unknown) =>
      this.#node.logger.warn({ err: error }, "could not remove old history files"),
    );
    return null;
  }

  /** Puts a suspended node to rest. A sidecar that starts and finds its node suspended calls this, too. */
  rest(): void {
    this.stopIfSuspended();
    this.#ticker.start();
    this.#changed();
  }

  /**
   * This also runs after each request of a coordinator. Every request starts Postgres, but a late one must not wake
   * the node.
   */
  stopIfSuspended(): void {
    const { supervisor, logger } = this.#node;
    if (this.isSuspended) {
      supervisor
        .stop("fast")
        .catch((error: unknown) => logger.error({ err: error }, "could not stop Postgres"));
    }
  }

  /** Wakes the node if its time has come, or if its disk is in trouble. */
  async look(): Promise<void> {
    if (!this.isSuspended) {
      return;
    }
    const isDue = Date.now() >= (this.#mark?.wakeAtMs ?? 0) && this.#options.turn?.take() !== false;
    const why = isDue
      ? "a backup or the daily check is due"
      : await missingVolume(this.#options.dataDirectory);
    if (why !== null && this.#ticker.isStarted) {
      this.wake(why);
    }
  }

  /** Wakes the node after a new promise, because a coordinator needs it. */
  promised(): void {
    if (!this.isSuspended) {
      this.wake("a new term");
    }
  }

  /**
   * This doesn't wait for the mark to reach the disk. If the node comes back suspended after a crash, it is woken
   * again.
   */
  wake(why: string): void {
    this.#drain?.abort();
    const sleep = woken(this.#mark);
    if (sleep === null || sleep === this.#mark) {
      return;
    }
    const { memory, supervisor, logger } = this.#node;
    memory.update({ sleep });
    logger.info({ why }, "waking");
    this.end();
    if (supervisor.phase === "stopping") {
      supervisor.hurry(); // the next term would leave its last checkpoint without a quorum
    }
    if (!memory.current.operatorStopped && supervisor.phase !== "absent") {
      supervisor.start().catch((error: unknown) => logger.error({ err: error }, "could not start Postgres"));
    }
    this.#changed();
  }

  end(): void {
    this.#shedNoMore();
    void this.#ticker.stop();
  }

  #changed(): void {
    this.#options.turn?.changed(this.isSuspended);
    this.#node.watchers.publish();
    for (const listener of this.#listeners) {
      listener(this.isSuspended);
    }
  }
}
