/**
 * The life cycle of a sidecar's background parts. A part implements the hooks that it needs, and a `PartList` calls
 * them in the order of its list. Periodic work uses a `Ticker`. node-parts.ts has the list.
 */
import type { NodeRequest } from "@quorate/consensus";
import type { JobReport } from "@quorate/consensus/node-status.ts";
import type { NodeWarning } from "@quorate/proto";
import type { Peer } from "./conninfo.ts";

export type SidecarEvent =
  /** The part has just been started. */
  | { readonly kind: "started" }
  /** Postgres has reported its status. It does so four times a second, and at each change of its state. */
  | { readonly kind: "status" }
  /** Postgres has ended although nobody asked it to. */
  | { readonly kind: "crash" }
  /** The node has answered a coordinator. */
  | {
      readonly kind: "answered";
      readonly request: NodeRequest["kind"];
      readonly code: string;
      readonly durationMs: number;
    }
  /** A volume was mounted late, so whatever this process has read or written so far may belong to another disk. */
  | { readonly kind: "dataFound" }
  /** The node has agreed to follow this leader, but may have to recover before it can stream. */
  | { readonly kind: "follows"; readonly leader: Peer };

export type EndReason =
  /** The sidecar was asked to stop. */
  | "stop"
  /** Another sidecar follows at once, so child processes that can outlive this one should do so. */
  | "restart"
  /** In a major upgrade the old node has stopped for good, but its gateway still serves the clients. */
  | "retire"
  /** The node leaves a shared process. This stands for the exit of a process of its own. */
  | "abandon";

export interface Part {
  /** The next part starts only when the returned promise is fulfilled. */
  start?(): Promise<void> | void;
  /** Runs during a failover, before watchers hear of the event, so it must be quick. Events also come before `start`. */
  noticed?(event: SidecarEvent): void;
  /** The node has agreed to follow this leader. */
  follows?(leader: Peer): void;
  /** A newer record of the cluster is on disk. */
  recordChanged?(): void;
  /** Is called after the start, and at each change. A suspended node must not wake the process, which hundreds share. */
  suspend?(isSuspended: boolean): void;
  /** Describes work that ends by itself, and that a suspension should wait for. */
  keepsAwake?(): string | undefined;
  /** These go into each status of the node, so reading them must be quick. */
  readonly statusWarnings?: readonly NodeWarning[];
  /** The same is true of this. */
  readonly statusJob?: JobReport | undefined;
  /** Is called before Postgres stops, and may be called again. The parts end concurrently. */
  end?(reason: EndReason): Promise<void> | void;
  /** Is called after a stop of the sidecar has dealt with Postgres, for a part that Postgres needs until then. */
  close?(): void;
}

/** Tells a listener whether the node is suspended, now and at each change. */
export interface Suspension {
  subscribe(listener: (isSuspended: boolean) => void): void;
}

/** Makes a part of a monitor that runs exactly while the node is awake. */
export function whileAwake(monitor: { start(): void; stop(): void }): Part {
  return {
    suspend: (isSuspended) => (isSuspended ? monitor.stop() : monitor.start()),
    end: () => monitor.stop(),
  };
}

export class PartList {
  readonly #parts: Part[] = [];
  #endReason: EndReason | undefined;

  /** Undefined stands for a part that this node's configuration doesn't have. */
  add(...parts: readonly (Part | undefined)[]): void {
    this.#parts.push(...parts.filter((part) => part !== undefined));
  }

  async start(suspension: Suspension): Promise<void> {
    for (const part of this.#parts) {
      // Nothing would end a part that starts after the end. Only a retired node goes on, and it needs its gateway.
      if (this.#endReason !== undefined && this.#endReason !== "retire") {
        return;
      }
      // Only a real wait yields, so that no request or stop comes between two parts that start synchronously.
      const starting = part.start?.();
      if (starting !== undefined) {
        await starting;
      }
      part.noticed?.({ kind: "started" });
    }
    suspension.subscribe((isSuspended) => {
      // A wake must not restart the timers of parts that have ended.
      for (const part of this.#endReason === undefined ? this.#parts : []) {
        part.suspend?.(isSuspended);
      }
    });
  }

  noticed(event: SidecarEvent): void {
    for (const part of this.#parts) {
      if (event.kind === "follows") {
        part.follows?.(event.leader);
      } else {
        part.noticed?.(event);
      }
    }
  }

  recordChanged(): void {
    for (const part of this.#parts) {
      part.recordChanged?.();
    }
  }

  keepsAwake(): string[] {
    return this.#parts.flatMap((part) => part.keepsAwake?.() ?? []);
  }

  warnings(): NodeWarning[] {
    return this.#parts.flatMap((part) => part.statusWarnings ?? []);
  }

  job(): JobReport | undefined {
    return this.#parts.find((part) => part.statusJob !== undefined)?.statusJob;
  }

  async end(reason: EndReason): Promise<void> {
    this.#endReason = reason;
    await Promise.all(this.#parts.map((part) => part.end?.(reason)));
  }

  close(): void {
    for (const part of this.#parts) {
      part.close?.();
    }
  }
}
