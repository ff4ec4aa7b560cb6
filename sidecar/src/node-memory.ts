/**
 * The state that a sidecar remembers over a restart, in state/node.json. Safety never depends on it, so it may be
 * lost.
 */

import { formats, messageOf, readStored, stamped, writeCheckedJson } from "@quorate/common";
import { type NodeId, nodeId, type Pause, type Term, term } from "@quorate/consensus";
import { z } from "zod";

export type FollowTarget = {
  readonly term: Term;
  readonly leader: NodeId;
  readonly host: string;
  readonly port: number;
  readonly member: boolean;
};

const keptSleepSchema = z.object({
  term: z.int().min(0).max(0xffffffff).transform(term),
  phase: z.enum(["suspended", "waking"]),
  /** This time is by the wall clock, because it must survive a restart. */
  wakeAtMs: z.number(),
  /** The ruleset is stored here because a suspended node has no Postgres that could be asked for it. */
  ruleset: z.object({ version: z.number(), text: z.string() }).nullable(),
  /** On the leader of home: the newest restore point had all commits of all shards when they were suspended. */
  hasPoint: z.boolean().optional(),
});
export type KeptSleep = z.output<typeof keptSleepSchema>;

export type Memory = {
  /**
   * The leader that this node was last told to follow. It follows that one again after a restart if the promise
   * allows it.
   */
  readonly follow: FollowTarget | null;
  readonly operatorStopped: boolean;
  /** This is the last term that this node led, or 0. */
  readonly ledTerm: Term;
  readonly sleep?: KeptSleep | undefined;
  /** What was left of a pause of automatic failover. */
  readonly pause?: Pause | undefined;
};

const memorySchema = z.object({
  follow: z
    .object({
      term: z.number().int().min(0).max(0xffffffff).transform(term),
      leader: z.string().transform(nodeId),
      host: z.string(),
      port: z.number().int(),
      member: z.boolean(),
    })
    .nullable(),
  operatorStopped: z.boolean(),
  sleep: keptSleepSchema.optional(),
  pause: z.object({ id: z.string(), leftMs: z.number() }).optional(),
  ledTerm: z.number().int().min(0).max(0xffffffff).transform(term),
});

export const emptyMemory: Memory = { follow: null, operatorStopped: false, ledTerm: term(0) };

const retryMs = 1_000;

export class MemoryStore {
  readonly #file: string;
  readonly #onError: (message: string) => void;
  #current: Memory = emptyMemory;
  #last: Promise<unknown> = Promise.resolve();
  #retry: NodeJS.Timeout | undefined;

  constructor(file: string, onError: (message: string) => void) {
    this.#file = file;
    this.#onError = onError;
  }

  get current(): Memory {
    return this.#current;
  }

  async load(): Promise<void> {
    const read = await readStored(formats.nodeMemory, memorySchema, this.#file);
    if (read.kind === "ok") {
      const { format: _, ...memory } = read.value as Memory & { format?: number };
      this.#current = memory;
    } else if (read.kind === "damaged") {
      this.#onError(`${this.#file} can't be used and is replaced by a new file`);
    }
  }

  /** Takes effect at once, and is written as soon as that is possible. */
  update(change: Partial<Memory>): void {
    this.#current = { ...this.#current, ...change };
    this.#write().catch((error: unknown) => {
      this.#onError(`${this.#file} can't be written, and is tried again: ${messageOf(error)}`);
      this.#writeLater();
    });
  }

  /** Changes the state only if it can be written. Use it for what an operator is told is stored. */
  async keep(change: Partial<Memory>): Promise<void> {
    const before = this.#current;
    this.#current = { ...before, ...change };
    try {
      await this.#write();
    } catch (error) {
      const undone = Object.keys(change).map((key) => [key, before[key as keyof Memory]]);
      this.#current = { ...this.#current, ...Object.fromEntries(undone) };
      throw error;
    }
  }

  /** Writes the state as it is when this write's turn comes. */
  #write(): Promise<void> {
    const write = this.#last.then(() =>
      writeCheckedJson(this.#file, stamped(formats.nodeMemory, this.#current)),
    );
    this.#last = write.catch(() => undefined);
    return write;
  }

  #writeLater(): void {
    clearTimeout(this.#retry);
    this.#retry = setTimeout(() => this.#write().catch(() => this.#writeLater()), retryMs).unref();
  }

  /** Waits for the writes that were asked for. Later ones never get their turn. */
  close(): Promise<unknown> {
    const last = this.#last;
    this.#last = new Promise(() => undefined);
    return last;
  }

  /** Returns when every update is on disk, or has failed to be written. */
  async flush(): Promise<void> {
    await this.#last;
  }
}
