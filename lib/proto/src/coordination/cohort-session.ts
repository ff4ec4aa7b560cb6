/**
 * A coordinator for one task: it watches the cohort, waits for conditions, and changes the leader. The command line
 * uses it, and is then a coordinator like the orchestrators, with a name of its own.
 */
import { randomBytes } from "node:crypto";
import { commonErrors, type Logger } from "@quorate/common";
import {
  type ChangeRequest,
  type CoordinatorId,
  coordinatorId,
  defaultDetectorOptions,
  type NodeId,
  type Observation,
  type Outcome,
  seenBefore,
  strainMs,
} from "@quorate/consensus";
import type { NodeStatus, SidecarClient, WatchEnd } from "../index.ts";
import { addressesOf } from "./addresses.ts";
import { Advance } from "./advance.ts";
import { CohortWatcher, type WatchedNode } from "./cohort-watcher.ts";
import { CoordinatorShell, type NodeDirectory } from "./coordinator-shell.ts";
import { AuditTrail, inputsOf } from "./events.ts";
import { look, type Memory, noMemory } from "./observe.ts";

const hearTimeoutMs = 3_000;
const slowTimeoutMs = 20_000;
const tellEveryMs = 10_000;
/** A command is in no hurry to give a node up. On a busy host it is often the command that is late. */
const silenceMs = 5_000;
/** No program listens there, or it refuses us. */
const isDown: ReadonlySet<WatchEnd["reason"]> = new Set(["refused", "protocol"]);

export type SessionOptions = {
  readonly addresses: readonly string[];
  readonly log: Logger;
  /** For the audit trail, if it is not an operator. */
  readonly by?: string;
  readonly onNote?: (text: string) => void;
  /** For a session that waits for nodes to start: it tries to reach them this often. */
  readonly reopenMs?: number | undefined;
};

export class CohortSession {
  readonly id: CoordinatorId;
  readonly shell: CoordinatorShell;
  readonly #watcher: CohortWatcher;
  readonly #waiters = new Set<() => void>();
  #memory: Memory = noMemory;
  #events = 0;
  #closed = false;
  readonly #by: string;

  constructor(options: SessionOptions) {
    this.#by = options.by ?? "operator";
    this.id = coordinatorId(`${options.by ?? "cli"}-${randomBytes(6).toString("hex")}`);
    const nowMs = (): number => performance.now();
    this.#watcher = new CohortWatcher({
      silenceMs,
      reopenMs: options.reopenMs,
      watcher: this.id,
      nowMs,
      onEvent: (event) => {
        if (event.kind === "status" && event.view.status !== undefined) {
          this.shell.heard(event.view.status);
        }
        for (const wake of this.#waiters) {
          wake();
        }
      },
    });
    this.shell = new CoordinatorShell({
      id: this.id,
      log: options.log,
      nowMs,
      directory: this.directory,
      ...(options.onNote === undefined ? {} : { onNote: options.onNote }),
    });
    for (const address of options.addresses) {
      this.#watcher.add(address);
    }
  }

  readonly directory: NodeDirectory = {
    client: (node) => this.#watcher.client(node),
    endpoint: (node) => {
      const status = this.#watcher.view(node)?.status;
      return status === undefined ? undefined : { host: status.host, port: status.pgPort };
    },
  };

  /** Writes an event into the audit trail of every node that can be reached. */
  async record(event: Parameters<AuditTrail["record"]>[0]): Promise<void> {
    const trail = new AuditTrail({
      by: this.#by,
      coordinator: coordinatorId(`${this.id}-${this.#events++}`),
      nodes: () => this.statuses().map(({ node }) => node),
      client: (node) => this.client(node),
    });
    await trail.record({ ...event, inputs: inputsOf(this.observation()) });
  }

  watched(): WatchedNode[] {
    return this.#watcher.views();
  }

  /** The statuses of the nodes that are in reach now. */
  statuses(): NodeStatus[] {
    return this.watched().flatMap(({ reachable, status }) =>
      reachable && status !== undefined ? [status] : [],
    );
  }

  status(node: NodeId): NodeStatus | undefined {
    return this.statuses().find((status) => status.node === node);
  }

  client(node: NodeId): SidecarClient | undefined {
    return this.#watcher.client(node);
  }

  observation(): Observation {
    const seen = look(this.#memory, {
      nowMs: performance.now(),
      watched: this.watched(),
      zone: "",
      busy: new Set(),
    });
    this.#memory = seen.memory;
    for (const { id, grpc } of addressesOf(seen.observation.rulesets)) {
      this.#watcher.add(grpc, id);
    }
    return seen.observation;
  }

  /**
   * Waits until every node has answered or is known to be down. After a while, the nodes that `enough` needs are
   * sufficient. A slow node isn't down: on a busy machine an answer may take more than a second.
   */
  async hear(enough: (statuses: readonly NodeStatus[]) => boolean): Promise<void> {
    const all = (): boolean =>
      this.watched().every(
        ({ reachable, lastEnd }) => reachable || (lastEnd !== undefined && isDown.has(lastEnd.reason)),
      );
    await this.waitFor(() => all() || undefined, hearTimeoutMs);
    await this.waitFor(() => all() || enough(this.statuses()) || undefined, slowTimeoutMs);
  }

  /** Calls `probe` at each event until it returns a value. Returns undefined when the time is over. */
  async waitFor<T>(probe: () => T | undefined, timeoutMs: number): Promise<T | undefined> {
    const first = probe();
    if (first !== undefined) {
      return first;
    }
    return new Promise((resolve, reject) => {
      const end = (settle: () => void): void => {
        clearTimeout(timer);
        this.#waiters.delete(wake);
        settle();
      };
      const wake = (): void => {
        try {
          const value = this.#closed ? undefined : probe();
          if (value !== undefined || this.#closed) {
            end(() => resolve(value));
          }
        } catch (error) {
          end(() => reject(error));
        }
      };
      const timer = setTimeout(() => end(() => resolve(undefined)), timeoutMs);
      this.#waiters.add(wake);
    });
  }

  /**
   * The function says for how long no node has copied, recovered, caught up or been stopping. Call it at every event.
   * Now and then it tells what takes the time.
   */
  watchAdvance(tell?: (line: string) => void): () => number {
    const advance = new Advance();
    let advancedAtMs = performance.now();
    let toldAtMs = advancedAtMs;
    return () => {
      const nowMs = performance.now();
      const what = advance.look(this.statuses());
      if (what !== undefined) {
        advancedAtMs = nowMs;
        if (nowMs - toldAtMs >= tellEveryMs) {
          toldAtMs = nowMs;
          tell?.(what);
        }
      }
      return nowMs - advancedAtMs;
    };
  }

  /** Like waitFor(), but only time in which no node advances counts. */
  async waitWhileAdvancing<T>(
    probe: () => T | undefined,
    idleTimeoutMs: number,
    tell?: (line: string) => void,
  ): Promise<T | undefined> {
    const idleMs = this.watchAdvance(tell);
    const look = (): T | undefined => {
      idleMs();
      return probe();
    };
    for (let leftMs = idleTimeoutMs; leftMs > 0 && !this.#closed; leftMs = idleTimeoutMs - idleMs()) {
      const value = await this.waitFor(look, leftMs);
      if (value !== undefined) {
        return value;
      }
    }
    return undefined;
  }

  async require<T>(what: string, probe: () => T | undefined, timeoutMs: number): Promise<T> {
    const value = await this.waitWhileAdvancing(probe, timeoutMs);
    if (value !== undefined) {
      return value;
    }
    throw commonErrors.error("timed_out", `timed out after ${timeoutMs} ms waiting for ${what}`);
  }

  /** Resolves at the next event, or when the time is over. */
  async nextEvent(timeoutMs: number): Promise<void> {
    let looked = false;
    await this.waitFor(() => {
      if (looked) {
        return true;
      }
      looked = true;
      return undefined;
    }, timeoutMs);
  }

  /** Tries again, with the pauses that the core asks for, as long as the time allows. */
  async changeLeader(
    request: Omit<ChangeRequest, keyof ReturnType<typeof seenBefore> | "jitter">,
    timeoutMs: number,
  ): Promise<Outcome> {
    const deadlineMs = performance.now() + timeoutMs;
    for (;;) {
      const outcome = await this.shell.change({
        ...request,
        ...seenBefore(this.observation()),
        strainMs: strainMs(this.observation(), defaultDetectorOptions.mostStrainMs),
        jitter: Math.random(),
      });
      if (outcome.kind === "established") {
        return outcome;
      }
      if (performance.now() + outcome.retryAfterMs > deadlineMs) {
        return outcome;
      }
      await new Promise((resolve) => setTimeout(resolve, outcome.retryAfterMs));
    }
  }

  /** Waits that are left end as if their time were over. */
  close(): void {
    this.#closed = true;
    for (const wake of this.#waiters) {
      wake();
    }
    this.#watcher.close();
  }
}
