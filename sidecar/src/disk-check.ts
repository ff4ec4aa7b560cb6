/**
 * Does the node's disk still accept writes, and has it room? A hanging disk causes no error. Postgres continues to answer
 * and to send heartbeats, but nothing is ever flushed again. So a little is written and synced regularly.
 */
import { open } from "node:fs/promises";
import { join } from "node:path";
import { fullDirectory, type Logger, messageOf } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";

export type DiskCheckOptions = {
  readonly paths: NodePaths;
  readonly intervalMs: number;
  /** The disk is full, or has room again. */
  readonly changed: () => void;
  readonly logger: Logger;
};

export class DiskCheck {
  readonly #options: DiskCheckOptions;
  /** The call that is under way has waited for `waitedMs` until `atMs`. */
  #call: { readonly waitedMs: number; readonly atMs: number } | null = null;
  #timer: NodeJS.Timeout | undefined;
  #failing = false;
  #full: string | null = null;

  constructor(options: DiskCheckOptions) {
    this.#options = options;
  }

  start(): void {
    this.stop();
    this.#timer = setInterval(() => void this.#check(), this.#options.intervalMs);
    this.#timer.unref();
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  /**
   * For how long the call that is under way has been waiting; 0 when none is. While this process doesn't run, it can't see
   * an answer, so such a pause counts as one interval.
   */
  get stuckMs(): number {
    const { waitedMs = 0, atMs = performance.now() } = this.#call ?? {};
    return Math.round(waitedMs + Math.min(performance.now() - atMs, this.#options.intervalMs));
  }

  /** Each call is timed by itself: on a busy host, the waits for a processor between them would add up. */
  #timed<T>(call: Promise<T>): Promise<T> {
    this.#call = { waitedMs: 0, atMs: performance.now() };
    return call;
  }

  /** The directory whose disk is full. */
  get full(): string | null {
    return this.#full;
  }

  async #lookForRoom(): Promise<void> {
    const { paths, logger, changed } = this.#options;
    // They may be on disks of their own.
    let full: string | null = null;
    for (const directory of [paths.data, join(paths.data, "pg_wal"), paths.state, paths.log]) {
      full ??= await this.#timed(fullDirectory([directory]));
    }
    if (full === this.#full) {
      return;
    }
    this.#full = full;
    if (full === null) {
      logger.info("the disk has room again");
    } else {
      logger.error(
        { directory: full },
        "the disk is full: free some space, then the node continues by itself",
      );
    }
    changed();
  }

  async #check(): Promise<void> {
    if (this.#call !== null) {
      this.#call = { waitedMs: this.stuckMs, atMs: performance.now() };
      return;
    }
    try {
      await this.#lookForRoom();
      const file = await this.#timed(open(this.#options.paths.diskCheck, "w", 0o600));
      try {
        await this.#timed(file.write(`${Date.now()}\n`));
        await this.#timed(file.datasync());
      } finally {
        await this.#timed(file.close());
      }
      this.#failing = false;
    } catch (error) {
      // What can't be written is a fact, not a wait: Postgres will say so itself.
      if (!this.#failing) {
        // Once per failure in a row.
        this.#options.logger.warn(`the node's disk can't be written: ${messageOf(error)}`);
      }
      this.#failing = true;
    } finally {
      this.#call = null;
    }
  }
}
