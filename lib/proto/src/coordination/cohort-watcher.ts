/**
 * Watches every node of the cohort through its sidecar's status stream. The end of a stream is an event: the sidecar
 * has died, or can't be reached. The stream is reopened at once, and then with growing pauses. The watcher decides
 * nothing.
 */
import { connectSidecar, missedBy, type NodeStatus, type SidecarClient, type WatchEnd } from "../index.ts";
import { speakers } from "./speakers.ts";

/** What is known of one address. `status` is the last one heard, however old. */
export type WatchedNode = {
  readonly address: string;
  readonly reachable: boolean;
  /** This is when `reachable` last changed, on the watcher's clock. */
  readonly sinceMs: number;
  /** When the last message came; undefined when none ever did. */
  readonly heardAtMs: number | undefined;
  readonly status: NodeStatus | undefined;
  readonly lastEnd: WatchEnd | undefined;
};

export type CohortEvent =
  | { readonly kind: "status"; readonly view: WatchedNode; readonly previous: NodeStatus | undefined }
  | { readonly kind: "unreachable"; readonly view: WatchedNode; readonly end: WatchEnd };

export type WatcherOptions = {
  readonly watcher: string;
  readonly nowMs: () => number;
  readonly onEvent: (event: CohortEvent) => void;
  readonly intervalMs?: number;
  readonly idleMs?: number;
  /**
   * Nodes use the long heartbeat interval under load, too, until a position has advanced by this much. Without it,
   * each advance is sent at once.
   */
  readonly progressBytes?: number;
  readonly silenceMs?: number | undefined;
  /** A lower limit than the usual one for the pause between two attempts to reach a node. */
  readonly reopenMs?: number | undefined;
  readonly connect?: (address: string) => SidecarClient;
};

const defaultIntervalMs = 300;
const defaultSilenceMs = 1_000;
const maxReopenPauseMs = 500;

/**
 * Returns the pause before attempt number `failures` + 1. The first attempt is immediate, because a supervisor
 * restarts a sidecar at once.
 */
export function reopenPauseMs(failures: number): number {
  return failures === 0 ? 0 : Math.min(maxReopenPauseMs, 10 * 2 ** Math.min(failures, 10));
}

/** These are all entries of this process that wait for their next attempt, except those of suspended clusters. */
const waiting = new Set<Entry>();
/** A fleet's orchestrator may lose thousands of nodes at once, so it reconnects to only one of them in this time. */
const paceMs = 20;
const maxRestingPauseMs = 30_000;

type Identity = Pick<NodeStatus, "systemIdentifier">;

/**
 * Tells whether more nodes of the cluster hold other data than this node does. If so, it belongs to another cluster
 * of the same name, at an address that was used before. `others` is what was last heard from the other nodes.
 */
export function isForeign({ systemIdentifier }: Identity, others: readonly Identity[]): boolean {
  if (systemIdentifier === null) {
    return false;
  }
  const counts = new Map([[systemIdentifier, 1]]);
  for (const { systemIdentifier: each } of others) {
    if (each !== null) {
      counts.set(each, (counts.get(each) ?? 0) + 1);
    }
  }
  return Math.max(...counts.values()) > (counts.get(systemIdentifier) ?? 0);
}

type Entry = {
  readonly address: string;
  readonly expected: string | undefined;
  readonly client: SidecarClient;
  view: WatchedNode;
  /** The node belongs to another cluster, so it is neither heard nor called. */
  foreign: boolean;
  failures: number;
  /** It has the long pause of a suspended cluster. */
  rests: boolean;
  timer: NodeJS.Timeout | undefined;
  /** Ends its watch, as if for this reason. */
  cancel: ((end?: WatchEnd) => void) | undefined;
  /** The node is in its long heartbeat interval, and is being asked whether it is still there. */
  isAsked: boolean;
};

export class CohortWatcher {
  readonly #options: WatcherOptions;
  readonly #entries = new Map<string, Entry>();
  #closed = false;

  constructor(options: WatcherOptions) {
    this.#options = options;
  }

  /** Starts to watch an address, unless it is watched already. `expected` names the node until it has been heard. */
  add(address: string, expected?: string): void {
    if (this.#closed || this.#entries.has(address)) {
      return;
    }
    const { connect, reopenMs } = this.#options;
    const client =
      connect?.(address) ?? connectSidecar(address, reopenMs === undefined ? {} : { reconnectMs: reopenMs });
    const view: WatchedNode = {
      address,
      reachable: false,
      sinceMs: this.#options.nowMs(),
      heardAtMs: undefined,
      status: undefined,
      lastEnd: undefined,
    };
    const entry: Entry = {
      address,
      expected,
      client,
      view,
      foreign: false,
      failures: 0,
      rests: false,
      timer: undefined,
      cancel: undefined,
      isAsked: false,
    };
    this.#entries.set(address, entry);
    this.#open(entry);
  }

  views(): WatchedNode[] {
    return [...this.#entries.values()].map(({ view }) => view);
  }

  /** The connection to a node by its id, once it has been heard of. */
  client(nodeId: string): SidecarClient | undefined {
    return this.#find(nodeId)?.client;
  }

  view(nodeId: string): WatchedNode | undefined {
    return this.#find(nodeId)?.view;
  }

  close(): void {
    this.#closed = true;
    for (const entry of this.#entries.values()) {
      clearTimeout(entry.timer);
      waiting.delete(entry);
      entry.cancel?.();
      entry.client.close();
    }
  }

  #find(nodeId: string): Entry | undefined {
    const heard = speakers(this.views()).find(({ status }) => status?.node === nodeId);
    if (heard !== undefined) {
      return this.#entries.get(heard.address);
    }
    return [...this.#entries.values()].find(
      ({ view, expected, foreign }) => view.status === undefined && expected === nodeId && !foreign,
    );
  }

  /**
   * The nodes at configured addresses determine which cluster this is. Others were found through a ruleset, which may
   * be a foreign one.
   */
  #identities(except: Entry): NodeStatus[] {
    const others = [...this.#entries.values()].filter((each) => each !== except);
    const configured = others.filter(({ expected }) => expected === undefined);
    const heard = (entries: readonly Entry[]): NodeStatus[] =>
      entries.flatMap(({ view }) => view.status ?? []);
    return heard(configured).length > 0 ? heard(configured) : heard(others);
  }

  /** A node that is heard will tell when the cluster wakes. Until then, nobody needs the others. */
  get #isSuspended(): boolean {
    const heard = this.views().filter(({ reachable }) => reachable);
    return heard.length > 0 && heard.every(({ status }) => status?.sleep === "suspended");
  }

  #endRests(): void {
    for (const entry of this.#entries.values()) {
      if (entry.rests && !this.#isSuspended) {
        this.#open(entry);
      }
    }
  }

  #reopenLater(entry: Entry, { reason }: WatchEnd): void {
    entry.rests = this.#isSuspended;
    const ownMs = Math.min(reopenPauseMs(entry.failures), this.#options.reopenMs ?? maxReopenPauseMs);
    const pauseMs = entry.rests
      ? Math.min(maxRestingPauseMs, 2_000 * 2 ** entry.failures) * (1 - Math.random() / 2)
      : Math.max(ownMs, entry.failures === 0 ? 0 : waiting.add(entry).size * paceMs);
    if (pauseMs > maxReopenPauseMs && reason === "refused") {
      entry.client.hangUp?.();
    }
    entry.failures += 1;
    entry.timer = setTimeout(() => this.#open(entry), pauseMs);
  }

  #open(entry: Entry): void {
    clearTimeout(entry.timer);
    waiting.delete(entry);
    entry.rests = false;
    const {
      watcher,
      intervalMs = defaultIntervalMs,
      idleMs = 0,
      progressBytes = 0,
      silenceMs = defaultSilenceMs,
    } = this.#options;
    let why: WatchEnd | undefined;
    const cancel = entry.client.watch(
      { watcher, intervalMs, idleMs, silenceMs, progressBytes, restsUnderLoad: progressBytes > 0 },
      { status: (status) => this.#heard(entry, status), end: (end) => this.#ended(entry, why ?? end) },
    );
    entry.cancel = (end) => {
      why = end;
      cancel();
    };
  }

  /**
   * The silence of a node in its long heartbeat interval would be noticed only after that interval. So at each new
   * sign of trouble, all such nodes are asked. One that has fallen silent is then lost about `silenceMs` after it
   * did, as with the short interval.
   */
  #askResting(): void {
    const deadlineMs = (this.#options.silenceMs ?? defaultSilenceMs) / 2;
    for (const entry of this.#entries.values()) {
      const { view } = entry;
      if (entry.isAsked || !view.reachable || view.status?.restsMs === undefined) {
        continue;
      }
      entry.isAsked = true;
      const lose = (): void => {
        if (entry.view === view && !this.#closed) {
          const message = `another node misses one, and ${entry.address} didn't answer within ${deadlineMs} ms`;
          entry.cancel?.({ reason: "timeout", message });
        }
      };
      // This process may be the one that was held up. So what has arrived meanwhile is read before the answer counts
      // as missing.
      let hasAnswered = false;
      const timer = setTimeout(() => setImmediate(() => hasAnswered || lose()), deadlineMs).unref();
      void entry.client
        .getStatus()
        .catch(() => undefined) // a broken connection ends the watch, too
        .then(() => {
          hasAnswered = true;
          entry.isAsked = false;
          clearTimeout(timer);
        });
    }
  }

  #heard(entry: Entry, status: NodeStatus): void {
    if (isForeign(status, this.#identities(entry))) {
      this.#leaveOut(entry, status);
      return;
    }
    entry.foreign = false;
    const nowMs = this.#options.nowMs();
    const previous = entry.view.status;
    const { reachable, sinceMs } = entry.view;
    entry.failures = 0;
    entry.view = {
      ...entry.view,
      reachable: true,
      sinceMs: reachable ? sinceMs : nowMs,
      heardAtMs: nowMs,
      status,
    };
    this.#endRests();
    const missedBefore = previous === undefined ? [] : missedBy(previous);
    const hasLostStream = previous?.receiver?.state === "streaming" && status.receiver?.state !== "streaming";
    if (hasLostStream || missedBy(status).some((node) => !missedBefore.includes(node))) {
      this.#askResting();
    }
    this.#options.onEvent({ kind: "status", view: entry.view, previous });
  }

  #leaveOut(entry: Entry, { node, systemIdentifier }: NodeStatus): void {
    if (entry.foreign) {
      return;
    }
    entry.foreign = true;
    const message = `wrong_cluster: ${node} at ${entry.address} holds the data of another cluster (system identifier ${systemIdentifier})`;
    const end: WatchEnd = { reason: "protocol", message };
    const sinceMs = this.#options.nowMs();
    entry.view = { ...entry.view, reachable: false, sinceMs, status: undefined, lastEnd: end };
    this.#options.onEvent({ kind: "unreachable", view: entry.view, end });
  }

  #ended(entry: Entry, end: WatchEnd): void {
    if (this.#closed) {
      return;
    }
    const { reachable, sinceMs } = entry.view;
    entry.view = {
      ...entry.view,
      reachable: false,
      sinceMs: reachable ? this.#options.nowMs() : sinceMs,
      lastEnd: end,
    };
    this.#endRests();
    this.#reopenLater(entry, end);
    if (reachable) {
      this.#askResting();
    }
    if (reachable || entry.failures === 1) {
      this.#options.onEvent({ kind: "unreachable", view: entry.view, end });
    }
  }
}
