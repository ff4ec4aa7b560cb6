/** Checks all clients a few times a second: time limits, and clients that must go. */
import { txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import type { Session } from "../session/session.ts";
import { type ClientTimes, judgeTimes } from "../session/time-limits.ts";
import type { Clients } from "./clients.ts";
import type { Pools } from "./pools.ts";

/** A cancelled request has this time to end. Then its connection is closed. */
const cancelMs = 5_000;
/** Clients that left in the middle of a request are few: they are looked for now and then. */
const everySo = 8;

export class SessionSweep {
  readonly #clients: Clients;
  readonly #pools: Pools;
  /** When a sweep first saw that the client had left. */
  readonly #leftAtMs = new WeakMap<Session, number>();
  #round = 0;

  constructor(clients: Clients, pools: Pools) {
    this.#clients = clients;
    this.#pools = pools;
  }

  run(nowMs: number): void {
    this.#round = (this.#round + 1) % everySo;
    const limited = [...this.#pools.values()].some(
      ({ limits }) =>
        limits.requestMs + limits.transactionMs + limits.idleInTransactionMs + limits.clientIdleMs > 0,
    );
    if (!limited && !this.#clients.shared.draining && this.#round !== 0) {
      return;
    }
    for (const session of this.#clients.values()) {
      this.#look(session, nowMs);
    }
  }

  /** The request of a client that has left may finish, within `abandonedMs` and the client's own limits. */
  #isAbandoned(session: Session, nowMs: number): boolean {
    const { abandonedMs } = this.#clients.shared.config.limits;
    const leftAtMs = this.#leftAtMs.get(session) ?? nowMs;
    this.#leftAtMs.set(session, leftAtMs);
    return (
      (abandonedMs > 0 && nowMs - leftAtMs > abandonedMs) ||
      judgeTimes(timesOf(session), session.branch.pool.limits, nowMs).kind !== "none"
    );
  }

  #look(session: Session, nowMs: number): void {
    const { draining, config } = this.#clients.shared;
    const { branch, activity } = session;
    const { server } = branch;
    if (session.gone) {
      if (server !== undefined && this.#isAbandoned(session, nowMs)) {
        this.#clients.cancelAndClose(server, "abandoned by its client");
      }
      return;
    }
    const isFree = server === undefined && !this.#clients.listeners.isParked(branch);
    // Pinned clients never leave by themselves, and a node must not wait for them to stop.
    const mayEnd = isFree || (config.home !== undefined && stateOf(session) === "idle");
    if (draining && mayEnd && !session.phase.keeps && session.link.whole?.rests !== false) {
      session.fatal(wireError("FATAL", "57P01", "the gateway is shutting down"));
      return;
    }
    const { limits } = branch.pool;
    const verdict = judgeTimes(timesOf(session), limits, nowMs);
    if (verdict.kind === "none") {
      return;
    }
    if (verdict.kind === "cancel" && server !== undefined) {
      // The leader may be holding a BEGIN. After its failure the rest of the transaction would commit by itself.
      if (server.cancels.isHeld && session.request?.begins === true) {
        return;
      }
      if (server.cancels.reason === undefined) {
        server.cancels.because(verdict.error);
        this.#clients.cancelRequest(branch, server);
        return;
      }
      if (nowMs - activity.requestSinceMs < limits.requestMs + cancelMs) {
        return;
      }
      server.close("its request could not be cancelled");
      return;
    }
    if (server !== undefined) {
      this.#clients.cancelRequest(branch, server);
    }
    session.fatal(verdict.error);
  }
}

function timesOf(session: Session): ClientTimes {
  const { requestSinceMs, transactionSinceMs } = session.activity;
  const { idleSinceMs } = session.link.whole ?? session.activity;
  return { state: stateOf(session), requestSinceMs, transactionSinceMs, idleSinceMs };
}

export function stateOf({ branch, phase, unsynced }: Session): ClientTimes["state"] {
  const { server } = branch;
  if (server === undefined) {
    return phase.keeps ? "waiting" : "idle";
  }
  if (server.ledger.length > 0 || unsynced) {
    return "active";
  }
  return server.status === txIdle ? "idle" : "idle in transaction";
}
