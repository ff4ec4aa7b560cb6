/**
 * Whether a worker may open one more server connection, within its gateway's own limit and its share of the node's.
 * Workers with idle connections make room for those whose clients wait.
 */
import type { Counters } from "./counters.ts";
import type { NodeLimits } from "./node-limits.ts";

/** What the budget needs to know of a pool, and what it may ask of it. */
export interface BudgetedPool {
  /** `foreign` is set for the old server of an import, whose connections nobody leases. */
  readonly endpoint: { readonly node: string; readonly foreign?: unknown } | undefined;
  readonly servers: { readonly size: number };
  readonly waitingCount: number;
  readonly admittedCount: number;
  /** The number of connections that it has use for. */
  readonly wants: number;
  longestWaitMs(nowMs: number): number;
  /** Closes this many connections as they become free. */
  giveUp(count: number): void;
  /** Closes one idle connection, and returns whether it had one. */
  giveUpIdle(): boolean;
  openMore(): void;
}

export type BudgetOptions = {
  readonly counters: Counters;
  readonly limits: NodeLimits;
  /** Clients wait for connections to this node, and its limit is reached. */
  readonly wantMore: (node: string) => void;
  /** The limit is reached, and none of this worker's own is idle: others are asked. */
  readonly makeRoom: () => void;
};

const askAgainMs = 100;
const starvesAfterMs = 100;
/** The largest pool hasn't helped: its clients keep their connections, it has only one, or it uses another node. */
const asksAllAfterMs = 1_000;

export class ConnectionBudget {
  readonly #options: BudgetOptions;
  readonly #pools: ReadonlyMap<string, BudgetedPool>;
  /** Server connections of others than pools. */
  readonly #others: () => number;
  readonly #nowMs: () => number;
  /** Pools without any connection that got no place. */
  readonly #refused = new Set<BudgetedPool>();
  /** Pools that give up the next connection that becomes free, until one of them has done so. */
  readonly #donors = new Set<BudgetedPool>();
  /** `pool.total`, as of the last request. */
  #total = Number.POSITIVE_INFINITY;
  #askedAtMs = Number.NEGATIVE_INFINITY;

  constructor(
    options: BudgetOptions,
    pools: ReadonlyMap<string, BudgetedPool>,
    others: () => number,
    nowMs: () => number,
  ) {
    this.#options = options;
    this.#pools = pools;
    this.#others = others;
    this.#nowMs = nowMs;
  }

  /** `node`: where the connection would go to; a place there is taken if the answer is yes. */
  take(wanting: BudgetedPool, node: string, total: number): boolean {
    const mustYield =
      this.#donors.has(wanting) ||
      (wanting.servers.size > 0 && this.#options.limits.ownOpen(node) > 0 && this.#starvesAt(node));
    this.#total = total;
    const isTaken = !mustYield && this.#reserve(wanting, node, total - Number(this.#anotherStarves));
    if (isTaken) {
      this.#refused.delete(wanting);
    } else if (wanting.servers.size === 0) {
      this.#refused.add(wanting);
    }
    return isTaken;
  }

  #starvesAt(node: string): boolean {
    return (
      this.#options.limits.starvesWorker(node) ||
      [...this.#refused].some(
        (pool) => pool.endpoint?.node === node && pool.longestWaitMs(this.#nowMs()) > starvesAfterMs,
      )
    );
  }

  /** A pool that always has waiters never has an idle connection. The largest gives up the next that becomes free. */
  #feedStarved(node: string): void {
    const others = [...this.#pools.values()].filter(
      ({ endpoint, servers }) => endpoint?.node === node && servers.size > 1,
    );
    others.sort((a, b) => b.servers.size - a.servers.size)[0]?.giveUp(1);
  }

  /** Then the last place of `pool.total` is left to that worker. */
  get #anotherStarves(): boolean {
    const { counters } = this.#options;
    return counters.own("starving") === 0 && counters.total("starving") > 0;
  }

  #askAll(): void {
    const { limits, counters } = this.#options;
    const node = [...this.#refused].find((pool) => pool.longestWaitMs(this.#nowMs()) > asksAllAfterMs)
      ?.endpoint?.node;
    const isNodeFull = node !== undefined && limits.open(node) >= limits.limit(node);
    counters.set("starving", Number(node !== undefined && !isNodeFull));
    if (node === undefined && !(this.#anotherStarves && counters.total("servers") >= this.#total)) {
      return;
    }
    for (const pool of this.#pools.values()) {
      const at = pool.endpoint?.node;
      if (
        at !== undefined &&
        pool.servers.size > 0 &&
        (at === node || !isNodeFull) &&
        limits.excess(at) === 0
      ) {
        this.#donors.add(pool);
        pool.giveUp(1);
      }
    }
  }

  #releaseDonors(): void {
    for (const pool of this.#donors) {
      pool.giveUp(0);
    }
    this.#donors.clear();
  }

  #reserve(wanting: BudgetedPool, node: string, total: number): boolean {
    const { counters, limits } = this.#options;
    // Nobody leases the connections of a foreign server.
    if (wanting.endpoint?.foreign === undefined && !limits.reserve(node)) {
      this.#nodeIsFull(wanting, node);
      return false;
    }
    if (counters.reserve("servers", this.#count(), total)) {
      return true;
    }
    for (const pool of this.#pools.values()) {
      if (pool !== wanting && pool.waitingCount === 0 && pool.giveUpIdle()) {
        return true;
      }
    }
    limits.closed(node);
    this.#ask();
    return false;
  }

  /** A connection to this node doesn't exist any more. */
  gone(node: string): void {
    this.#options.limits.closed(node);
    if (this.#donors.size > 0) {
      for (const pool of [...this.#refused]) {
        pool.openMore();
      }
      this.#releaseDonors();
    }
    for (const pool of this.#pools.values()) {
      if (pool.waitingCount > 0 && pool.endpoint?.node === node) {
        pool.openMore();
      }
    }
  }

  /**
   * Asks for more than is open, however much of that is idle in other pools. If the share can't grow, one of those
   * makes room.
   */
  #nodeIsFull(wanting: BudgetedPool, node: string): void {
    const waiting = this.#sum(node, (pool) => pool.waitingCount);
    const { limits } = this.#options;
    limits.setWants(
      node,
      Math.max(
        this.#sum(node, ({ wants }) => wants),
        limits.ownOpen(node) + waiting,
      ),
    );
    if (!this.#options.limits.capped(node)) {
      this.#options.wantMore(node);
      return;
    }
    for (const pool of this.#pools.values()) {
      if (pool !== wanting && pool.endpoint?.node === node && pool.waitingCount === 0 && pool.giveUpIdle()) {
        return;
      }
    }
    this.#ask();
  }

  #ask(): void {
    const now = this.#nowMs();
    if (now - this.#askedAtMs <= askAgainMs) {
      return;
    }
    this.#askedAtMs = now;
    this.#options.makeRoom();
  }

  /** Another worker wants a connection to a server, and the limit is reached. */
  make(): void {
    for (const pool of this.#pools.values()) {
      if (pool.waitingCount === 0 && pool.giveUpIdle()) {
        break;
      }
    }
    this.#tellCount();
  }

  /** Shares have changed. There may be room for waiters, or too many connections may be open. */
  changed(): void {
    for (const pool of this.#pools.values()) {
      if (pool.waitingCount > 0) {
        pool.openMore();
      }
    }
    this.sweep();
  }

  /** Tells the others how much is open and wanted here, and ends what is too much. */
  sweep(): void {
    this.#releaseDonors();
    this.#tellCount();
    const { limits } = this.#options;
    for (const pool of this.#refused) {
      if (pool.admittedCount === 0) {
        this.#refused.delete(pool);
      }
    }
    for (const node of Object.keys(limits.slots)) {
      this.#tellWants(node);
      let excess = limits.excess(node);
      for (const pool of this.#pools.values()) {
        if (pool.endpoint?.node !== node) {
          continue;
        }
        const count = Math.min(excess, pool.servers.size);
        pool.giveUp(count);
        excess -= count;
      }
      if (limits.excess(node) === 0 && this.#starvesAt(node)) {
        this.#feedStarved(node);
      }
    }
    this.#askAll();
  }

  #tellWants(node: string): void {
    this.#options.limits.setWants(
      node,
      this.#sum(node, ({ wants }) => wants),
    );
  }

  #sum(node: string, of: (pool: BudgetedPool) => number): number {
    let sum = 0;
    for (const pool of this.#pools.values()) {
      if (pool.endpoint?.node === node) {
        sum += of(pool);
      }
    }
    return sum;
  }

  #tellCount(): void {
    this.#options.counters.set("servers", this.#count());
  }

  #count(): number {
    let count = this.#others();
    for (const pool of this.#pools.values()) {
      count += pool.servers.size;
    }
    return count;
  }
}
