/**
 * What all workers have together, in memory that they share: limits are the gateway's, not each worker's. A worker
 * writes its own slots only, so that a worker that ends leaves nothing behind.
 */

/** A number: the clients for whom the override at this place of the configuration counts. */
export type Counted = keyof typeof kinds | number;

/** `starving`: 1 while a pool without any connection has long waited for a place in `pool.total`. */
const kinds = { clients: 0, servers: 1, starving: 2 } as const;
const firstQuota = Object.keys(kinds).length;
/** As many as there may be overrides. */
const quotas = 1_000;
const slotsPerWorker = firstQuota + quotas;
/** Of workers that want the last place at the same moment. */
const maxTries = 100;

const slotOf = (what: Counted): number => (typeof what === "number" ? firstQuota + what : kinds[what]);

export class Counters {
  readonly buffer: SharedArrayBuffer;
  readonly #slots: Int32Array;
  readonly #own: number;

  constructor(buffer: SharedArrayBuffer, workerId: number) {
    this.buffer = buffer;
    this.#slots = new Int32Array(buffer);
    this.#own = workerId * slotsPerWorker;
  }

  static bufferFor(workers: number): SharedArrayBuffer {
    return new SharedArrayBuffer(workers * slotsPerWorker * 4);
  }

  set(what: Counted, count: number): void {
    Atomics.store(this.#slots, this.#own + slotOf(what), count);
  }

  /** This worker's part. */
  own(what: Counted): number {
    return Atomics.load(this.#slots, this.#own + slotOf(what));
  }

  total(what: Counted): number {
    let sum = 0;
    for (let slot = slotOf(what); slot < this.#slots.length; slot += slotsPerWorker) {
      sum += Atomics.load(this.#slots, slot);
    }
    return sum;
  }

  clearQuotas(): void {
    this.#slots.fill(0, this.#own + firstQuota, this.#own + slotsPerWorker);
  }

  /**
   * One more than `own`, if that is within the limit. Told to the others before it is looked at, so that two workers
   * never both get the last place. Whoever steps back last sees that it is free, and tries again.
   */
  reserve(what: Counted, own: number, limit: number): boolean {
    for (let tries = 0; tries < maxTries; tries++) {
      this.set(what, own + 1);
      if (this.total(what) <= limit) {
        return true;
      }
      this.set(what, own);
      if (this.total(what) >= limit) {
        return false;
      }
    }
    return false;
  }

  /** The worker has ended. */
  clear(): void {
    this.#slots.fill(0, this.#own, this.#own + slotsPerWorker);
  }
}
