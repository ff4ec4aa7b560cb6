/**
 * The coordinators that watch this node. Each gets every change at once, and otherwise a status at the interval that
 * it asked for.
 */
import type { NodeStatus, Subscription, WatchRequest } from "@quorate/proto";

const minIntervalMs = 20;

export class Watchers {
  readonly #current: () => NodeStatus;
  /** Each with the timer that fires when it has been sent nothing for its interval. */
  readonly #subscriptions = new Map<Subscription, NodeJS.Timeout>();

  /** `current` makes a new status (with a new seq) each time. */
  constructor(current: () => NodeStatus) {
    this.#current = current;
  }

  get count(): number {
    return this.#subscriptions.size;
  }

  add(request: WatchRequest, subscription: Subscription): void {
    const interval = setInterval(
      () => subscription.send(this.#current()),
      Math.max(request.intervalMs, minIntervalMs),
    );
    this.#subscriptions.set(subscription, interval);
    subscription.signal.addEventListener(
      "abort",
      () => {
        clearInterval(interval);
        this.#subscriptions.delete(subscription);
      },
      { once: true },
    );
    subscription.send(this.#current());
  }

  publish(): void {
    if (this.#subscriptions.size === 0) {
      return;
    }
    const status = this.#current();
    for (const [subscription, interval] of this.#subscriptions) {
      interval.refresh();
      subscription.send(status);
    }
  }

  end(): void {
    for (const subscription of this.#subscriptions.keys()) {
      subscription.end();
    }
  }
}
