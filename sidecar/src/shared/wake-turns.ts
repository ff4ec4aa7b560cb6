/**
 * Limits how many nodes of a host are awake for their schedule at a time. After a long stop all of them are due at
 * once, and while a host or the repository is away, none that wakes can be suspended again. Waiting loses nothing,
 * because a suspended node writes nothing. It is pure.
 */

const minTurns = 4;
const nodesPerTurn = 50;
/** A turn expires after this time, because clients may have come and keep the node awake for good. */
export const maxTurnMs = 6 * 3_600_000;

export class WakeTurns {
  /** The node that has waited longest comes first. */
  readonly #waiting = new Set<object>();
  readonly #sinceMs = new Map<object, number>();

  /** A node that is refused keeps its place in the queue, and asks again. `nodes` counts all nodes of this host. */
  take(node: object, nodes: number, nowMs: number): boolean {
    for (const [holder, sinceMs] of this.#sinceMs) {
      if (nowMs - sinceMs >= maxTurnMs) {
        this.#sinceMs.delete(holder);
      }
    }
    const free = Math.max(minTurns, Math.floor(nodes / nodesPerTurn)) - this.#sinceMs.size;
    this.#waiting.add(node);
    if (free <= 0 || [...this.#waiting].indexOf(node) >= free) {
      return false;
    }
    this.#waiting.delete(node);
    this.#sinceMs.set(node, nowMs);
    return true;
  }

  /** `rests` means that the node is suspended or gone. Otherwise it has woken, for whatever reason. */
  changed(node: object, rests: boolean): void {
    this.#waiting.delete(node);
    if (rests) {
      this.#sinceMs.delete(node);
    }
  }
}
