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
  #sinceMs: number | null = null;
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

  /** For how long the write that is under way has been waiting; 0 when none is. */
  get stuckMs(): number {
    return this.#sinceMs === null ? 0 : Math.round(performance.now() - this.#sinceMs);
  }

  /** The directory whose disk is full. */
  get full(): string | null {
    return this.#full;
  }

  async #lookForRoom(): Promise<void> {
    const { paths, logger, changed } = this.#options;
    // They may be on disks of their own.
    const full = await fullDirectory([paths.data, join(paths.data, "pg_wal"), paths.state, paths.log]);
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
    if (this.#sinceMs !== null) {
      return;
    }
    this.#sinceMs = performance.now();
    try {
      await this.#lookForRoom();
      const file = await open(this.#options.paths.diskCheck, "w", 0o600);
      try {
        await file.writeFile(`${Date.now()}\n`);
        await file.datasync();
      } finally {
        await file.close();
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
      this.#sinceMs = null;
    }
  }
}
