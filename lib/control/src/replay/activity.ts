/** Tells a statement that waits for another replayed session from one that is only slow. */
import type { Copy } from "./copies.ts";
import type { Exchange } from "./session.ts";

const [firstLookMs, maxLookMs] = [5, 200];
/** Not every wait is one for a lock: a gateway may be waiting for a free connection. */
const quietMs = 5_000;

/** pg_locks is up to date as soon as a lock is released, and pg_stat_activity only when the waiter has woken up. */
const activitySql = `select (select count(distinct pid)::int from pg_locks where not granted) as locked,
  exists (select from pg_stat_activity where datname = current_database() and backend_type = 'client backend'
    and state = 'active' and pid <> pg_backend_pid()
    and coalesce(wait_event_type, '') not in ('Lock', 'Client', 'Extension')) as busy`;

/** Waits until the first of them is answered, but not longer. */
export async function anyAnswered(exchanges: Iterable<Exchange>, timeoutMs: number): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const timer = setTimeout(resolve, timeoutMs);
  await Promise.race([promise, ...[...exchanges].map(({ answered }) => answered)]);
  clearTimeout(timer);
}

/** The unanswered statements of one copy. */
export class Activity {
  readonly #copy: Copy;
  readonly #signal: AbortSignal;
  readonly #open = new Set<Exchange>();
  /** These were found waiting for something other than a lock. */
  readonly #stalled = new WeakSet<Exchange>();

  constructor(copy: Copy, signal: AbortSignal) {
    this.#copy = copy;
    this.#signal = signal;
  }

  watch(exchange: Exchange): Exchange {
    this.#open.add(exchange);
    void exchange.answered.then(() => this.#open.delete(exchange));
    return exchange;
  }

  /** Returns when each statement is answered or waits for another session. False: `timeoutMs` has passed before. */
  async settle(timeoutMs = Number.POSITIVE_INFINITY): Promise<boolean> {
    const startMs = performance.now();
    let [busyAtMs, lookMs, wasLocked] = [startMs, firstLookMs, false];
    for (; this.#open.size > 0; lookMs = Math.min(maxLookMs, lookMs * 1.5)) {
      this.#signal.throwIfAborted();
      await anyAnswered(this.#open, lookMs);
      if (this.#open.size === 0) {
        break;
      }
      const open = [...this.#open];
      const { locked, busy } = await this.#look();
      const nowMs = performance.now();
      const isLocked = !busy && locked >= open.filter((each) => !this.#stalled.has(each)).length;
      // The shards are asked at slightly different moments, so one look proves too little.
      if (isLocked && wasLocked) {
        break;
      }
      wasLocked = isLocked;
      busyAtMs = busy ? nowMs : busyAtMs;
      if (nowMs - busyAtMs > quietMs) {
        this.#stalled.add(open.findLast((each) => !this.#stalled.has(each)) ?? (open[0] as Exchange));
        break;
      }
      if (nowMs - startMs > timeoutMs) {
        return false;
      }
    }
    return true;
  }

  async #look(): Promise<{ locked: number; busy: boolean }> {
    const all = await Promise.all(
      [...this.#copy.shards.values()].map(async (client) => (await client.query(activitySql)).rows[0]),
    );
    return { locked: all.reduce((sum, { locked }) => sum + locked, 0), busy: all.some(({ busy }) => busy) };
  }
}
