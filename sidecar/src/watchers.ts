/**
 * The coordinators and gateways that watch this node. Each gets every change at once, and otherwise a status at the
 * interval that it asked for. While all is well and nothing changes, its longer interval for an idle node counts.
 */
import { type NodeStatus, type Subscription, suspendedRestMs, type WatchRequest } from "@quorate/proto";
import { isAtRest, isCalm, isNews, routeOf } from "./status-news.ts";

const minIntervalMs = 20;

type Watcher = { readonly request: WatchRequest; timer?: NodeJS.Timeout; route?: string; topology?: string };

export class Watchers {
  readonly #current: () => NodeStatus;
  readonly #watchers = new Map<Subscription, Watcher>();
  /** The last status that all were sent. */
  #published: NodeStatus | undefined;
  /** For those that ask. Empty: this cluster is not the home of shards. */
  topology = (): string => "";

  /** `current` makes a new status (with a new seq) each time. */
  constructor(current: () => NodeStatus) {
    this.#current = current;
  }

  get count(): number {
    return this.#watchers.size;
  }

  add(request: WatchRequest, subscription: Subscription): void {
    const watcher: Watcher = { request };
    this.#watchers.set(subscription, watcher);
    subscription.signal.addEventListener(
      "abort",
      () => {
        clearTimeout(watcher.timer);
        this.#watchers.delete(subscription);
      },
      { once: true },
    );
    this.#send(subscription, watcher, this.#current(), 0);
  }

  /** Something may have changed. */
  publish(): void {
    if (this.#watchers.size === 0) {
      return;
    }
    const status = this.#current();
    const isNew = !this.#rests(status);
    this.#published = isNew ? status : this.#published;
    for (const [subscription, watcher] of this.#watchers) {
      const { routesOnly, withTopology } = watcher.request;
      if (
        (isNew && (!routesOnly || watcher.route !== routeOf(status))) ||
        (withTopology === true && watcher.topology !== this.topology())
      ) {
        this.#send(subscription, watcher, status, 0);
      }
    }
  }

  #rests(status: NodeStatus): boolean {
    const before = this.#published;
    return before !== undefined && isCalm(before) && isCalm(status) && !isNews(before, status);
  }

  #send(subscription: Subscription, watcher: Watcher, status: NodeStatus, restsMs: number): void {
    const { intervalMs, idleMs = 0 } = watcher.request;
    if (watcher.request.routesOnly) {
      watcher.route = routeOf(status);
    }
    clearTimeout(watcher.timer);
    watcher.timer = setTimeout(
      () => {
        const next = this.#current();
        const isSuspended = isAtRest(next) && idleMs > 0;
        this.#send(
          subscription,
          watcher,
          next,
          isSuspended ? suspendedRestMs : this.#rests(next) ? idleMs : 0,
        );
      },
      Math.max(intervalMs, restsMs, minIntervalMs),
    );
    const topology = watcher.request.withTopology === true ? this.topology() : "";
    watcher.topology = topology;
    const told = topology === "" ? status : { ...status, topology };
    subscription.send(restsMs === 0 ? told : { ...told, restsMs });
  }

  end(): void {
    for (const subscription of this.#watchers.keys()) {
      subscription.end();
    }
  }
}
