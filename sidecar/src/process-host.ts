/**
 * The process in which a node's sidecar runs. It is either the sidecar's own, or one that the nodes of a fleet's
 * machine share.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { Logger } from "@quorate/common";

/** A node needs a turn before it wakes for its schedule. A wake for a client never waits for one. */
export interface WakeTurn {
  take(): boolean;
  changed(isSuspended: boolean): void;
}

export interface ProcessHost {
  readonly isShared: boolean;
  readonly wakeTurn?: WakeTurn;
  readonly postgresNiceness?: number;
  /**
   * Registers a cleanup that the end of a process would do by itself. The first one is the node's lock, which is
   * released after all others.
   */
  atEnd(release: () => unknown): void;
  /** From now on, `end` stops the node in good order. `why` is the name of a signal, or "restart". */
  serves(end: (why: string) => void, logger: Logger): void;
  /** Ends the node's sidecar. In a shared process, this call returns. */
  exit(code: number): void;
}

/**
 * Binds the handlers to the present asynchronous context. A call from the network has none, but in a shared process
 * its handler needs that of its node.
 */
export function bindToNode<Handlers extends object>({ isShared }: ProcessHost, handlers: Handlers): Handlers {
  const bound = Object.entries(handlers).map(([name, handler]) => [name, AsyncLocalStorage.bind(handler)]);
  return isShared ? Object.fromEntries(bound) : handlers;
}
