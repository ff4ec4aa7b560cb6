/** The process in which a node's sidecar runs: its own, or one that the nodes of a machine share. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { Logger } from "@quorate/common";

/** A node asks before it wakes for its schedule. Clients never wait for this. */
export interface WakeTurn {
  take(): boolean;
  changed(isSuspended: boolean): void;
}

export interface Home {
  readonly isShared: boolean;
  readonly wakeTurn?: WakeTurn;
  readonly postgresNiceness?: number;
  /** What the end of a process would do by itself. The first is the node's lock, which is released after all others. */
  atEnd(release: () => unknown): void;
  /** From now on, `end` stops the node in good order. `why`: the name of a signal, or "restart". */
  serves(end: (why: string) => void, logger: Logger): void;
  /** In a shared process this returns. */
  exit(code: number): void;
}

/** A call from the network has no asynchronous context. In a shared process, its handler needs that of its node. */
export function atHome<Handlers extends object>({ isShared }: Home, handlers: Handlers): Handlers {
  const bound = Object.entries(handlers).map(([name, handler]) => [name, AsyncLocalStorage.bind(handler)]);
  return isShared ? Object.fromEntries(bound) : handlers;
}
