/**
 * The coordinators and gateways that watch this node. Each gets every change at once, and otherwise a status at the
 * interval that it asked for. While all is well and nothing changes, its longer interval for an idle node counts.
 * A watcher may also say that small advances of positions can wait, so that its statuses don't follow the commit rate.
 */

import { randomUUID } from "node:crypto";
import { untilBeatMs } from "@quorate/common/ticker.ts";
import {
  type AnswerRequest,
  type NodeStatus,
  type Subscription,
  suspendedRestMs,
  type WatchRequest,
} from "@quorate/proto";
import {
  type GatewayAnswer,
  gatewayAnswerMs,
  gatewayAnswerSchema,
  type Question,
  type WatchingGateway,
} from "@quorate/proto/gateway-questions.ts";
import { type Change, changeBetween, isAtRest, isCalm, isOverdue, routeOf } from "./status-news.ts";

const minIntervalMs = 20;
/** A pause of this length or more may end early, so that several watchers are served in one wake-up. */
const sharedFromMs = 1_000;
const trouble: Change = { kind: "news", bytes: 0 };

type Watcher = {
  readonly request: WatchRequest;
  timer?: NodeJS.Timeout;
  /** This is the last status that the watcher was sent. */
  sent: NodeStatus;
  /** That status told the watcher that the next one may take long. */
  rests?: boolean;
  topology?: string;
};

/** While an age is overdue, every status is news. So is all progress of a node that neither leads nor streams. */
function changeSince(sent: NodeStatus, status: NodeStatus): Change {
  const change = isOverdue(sent) || isOverdue(status) ? trouble : changeBetween(sent, status);
  return change.kind === "progress" && !isCalm(status) ? trouble : change;
}

function canWait({ progressBytes = 0 }: WatchRequest, { kind, bytes }: Change): boolean {
  return kind === "none" || (kind === "progress" && bytes < progressBytes);
}

function mayRest(request: WatchRequest, change: Change): boolean {
  return request.restsUnderLoad === true ? canWait(request, change) : change.kind === "none";
}

export class Watchers {
  readonly #current: () => NodeStatus;
  readonly #watchers = new Map<Subscription, Watcher>();
  readonly #questions = new Map<string, (json: string | undefined) => void>();
  /** All heartbeats that are due in one turn of the event loop share this status, unless a newer one is made. */
  #beat: NodeStatus | undefined;
  #last: { status: NodeStatus; restsMs: number; topology: string; message: NodeStatus } | undefined;
  /** Returns the shards for the watchers that ask, or an empty text if this cluster is not the home of shards. */
  topology = (): string => "";

  /** `current` makes a new status (with a new seq) each time. */
  constructor(current: () => NodeStatus) {
    this.#current = current;
  }

  get count(): number {
    return this.#watchers.size;
  }

  /** The gateways that watch this node. PEER(0.4): Its commands refuse a list without `answers`. */
  get gateways(): WatchingGateway[] {
    return [...this.#watchers.values()].flatMap(({ request: { answersAs } }) =>
      answersAs ? [{ name: answersAs, answers: true }] : [],
    );
  }

  /** Has a gateway run a command of its console. The question goes with a status, and `answered` gets the reply. */
  async askGateway(name: string, words: readonly string[]): Promise<GatewayAnswer> {
    // If its earlier watch has broken unnoticed, the last one is the live one.
    const found = [...this.#watchers].findLast(([, { request }]) => request.answersAs === name);
    if (found === undefined) {
      return { error: "it has lost its connection to the sidecar" };
    }
    const [subscription, watcher] = found;
    const question: Question = { id: randomUUID(), words: [...words] };
    const { promise, resolve } = Promise.withResolvers<string | undefined>();
    const timer = setTimeout(() => resolve(undefined), gatewayAnswerMs);
    this.#questions.set(question.id, resolve);
    this.#beat = undefined;
    const status = this.#current();
    this.#send(subscription, watcher, { ...status, question: JSON.stringify(question) }, 0);
    watcher.sent = status;
    const json = await promise;
    clearTimeout(timer);
    this.#questions.delete(question.id);
    return json === undefined
      ? { error: `it hasn't answered within ${gatewayAnswerMs / 1_000} s` }
      : gatewayAnswerSchema.parse(JSON.parse(json));
  }

  answered({ id, json }: AnswerRequest): void {
    this.#questions.get(id)?.(json);
  }

  add(request: WatchRequest, subscription: Subscription): void {
    this.#beat = undefined;
    const watcher: Watcher = { request, sent: this.#current() };
    this.#watchers.set(subscription, watcher);
    subscription.signal.addEventListener(
      "abort",
      () => {
        clearTimeout(watcher.timer);
        this.#watchers.delete(subscription);
      },
      { once: true },
    );
    this.#send(subscription, watcher, watcher.sent, 0);
  }

  /** Call this when something may have changed. It sends a status to each watcher for which the change can't wait. */
  publish(): void {
    if (this.#watchers.size === 0) {
      return;
    }
    const status = this.#current();
    this.#beat = undefined;
    // Most watchers were last sent the same status.
    const changes = new Map<NodeStatus, Change>();
    const isDue = ({ request, sent, rests, topology }: Watcher): boolean => {
      if (request.withTopology === true && topology !== this.topology()) {
        return true;
      }
      if (request.routesOnly) {
        return routeOf(sent) !== routeOf(status);
      }
      const change = changes.get(sent) ?? changeSince(sent, status);
      changes.set(sent, change);
      return !(rests === true ? mayRest : canWait)(request, change);
    };
    for (const [subscription, watcher] of this.#watchers) {
      if (isDue(watcher)) {
        this.#send(subscription, watcher, status, 0);
      }
    }
  }

  #newBeat(): NodeStatus {
    this.#beat = this.#current();
    setImmediate(() => {
      this.#beat = undefined;
    });
    return this.#beat;
  }

  /** Watchers that are told the same get the same object, which the server then encodes only once. */
  #messageOf(status: NodeStatus, restsMs: number, topology: string): NodeStatus {
    const last = this.#last;
    if (last?.status === status && last.restsMs === restsMs && last.topology === topology) {
      return last.message;
    }
    const message = { ...status, ...(topology !== "" && { topology }), ...(restsMs !== 0 && { restsMs }) };
    this.#last = { status, restsMs, topology, message };
    return message;
  }

  #heartbeat(subscription: Subscription, watcher: Watcher): void {
    const { request, sent } = watcher;
    const { idleMs = 0 } = request;
    const status = this.#beat ?? this.#newBeat();
    const rests = isCalm(status) && mayRest(request, changeSince(sent, status));
    const isSuspended = isAtRest(status) && idleMs > 0;
    this.#send(subscription, watcher, status, isSuspended ? suspendedRestMs : rests ? idleMs : 0);
  }

  #send(subscription: Subscription, watcher: Watcher, status: NodeStatus, restsMs: number): void {
    const { intervalMs, withTopology } = watcher.request;
    watcher.sent = status;
    watcher.rests = restsMs > 0;
    clearTimeout(watcher.timer);
    const periodMs = Math.max(restsMs, intervalMs);
    const pauseMs = periodMs >= sharedFromMs ? Math.min(periodMs, untilBeatMs(periodMs)) : periodMs;
    watcher.timer = setTimeout(
      () => this.#heartbeat(subscription, watcher),
      Math.max(pauseMs, minIntervalMs),
    );
    const topology = withTopology === true ? this.topology() : "";
    watcher.topology = topology;
    subscription.send(this.#messageOf(status, restsMs, topology));
  }

  end(): void {
    for (const subscription of this.#watchers.keys()) {
      subscription.end();
    }
  }
}
