/**
 * Tests whether the node's disk still accepts writes, and has free space. A disk that hangs causes no error: Postgres
 * continues to answer and to send heartbeats, but nothing is ever flushed again. So a few bytes are written and
 * synced regularly.
 */
import { close, fdatasync, open, write } from "node:fs";
import { stat, statfs } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { fullDirectory, type Logger, messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";

// A FileHandle costs more than the calls that it would be made for.
const openFile = promisify(open);
const writeFile = promisify(write);
const syncFile = promisify(fdatasync);
const closeFile = promisify(close);
/** After this many checks, the directories are grouped by file system again. */
const regroupEvery = 30;

export type DiskCheckOptions = {
  readonly paths: NodePaths;
  readonly intervalMs: number;
  /** Is called when the disk has become full, or has free space again. */
  readonly changed: () => void;
  /** Is told how long each flush has taken. */
  readonly flushed?: (ms: number) => void;
  /** Is called after each check, whether or not the write has worked. */
  readonly checked?: () => void;
  readonly logger: Logger;
};

export class DiskCheck {
  readonly #options: DiskCheckOptions;
  /** The call that is under way has waited for `waitedMs` until `atMs`. */
  #call: { readonly waitedMs: number; readonly atMs: number } | null = null;
  readonly #ticker: Ticker;
  #failing = false;
  #disks: { readonly directories: readonly string[]; checksLeft: number } = {
    directories: [],
    checksLeft: 0,
  };
  #full: string | null = null;

  constructor(options: DiskCheckOptions) {
    this.#options = options;
    // The ticker doesn't wait for a check, because the next ones must measure how long that one hangs.
    this.#ticker = new Ticker(options.intervalMs, () => void this.#check());
  }

  start(): void {
    this.#ticker.runIn(this.#options.intervalMs);
  }

  stop(): void {
    void this.#ticker.stop();
  }

  /**
   * Returns how long the present system call has been waiting, or 0 if there is none. While this process doesn't run
   * it can't see an answer, so such a pause counts as only one interval.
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

  /** Returns one directory of each file system. The node's directories may be on disks of their own, but rarely are. */
  async #directories(): Promise<readonly string[]> {
    if (this.#disks.checksLeft-- > 0) {
      return this.#disks.directories;
    }
    const { paths } = this.#options;
    const all = [paths.data, join(paths.data, "pg_wal"), paths.state, paths.log];
    const disks = new Map<string, string>();
    for (const directory of all) {
      // A quota on a directory shows as another size of the same device.
      const found = await this.#timed(Promise.all([stat(directory), statfs(directory)])).catch(
        () => undefined,
      );
      if (found === undefined) {
        return all;
      }
      const disk = `${found[0].dev} ${found[1].blocks}`;
      disks.set(disk, disks.get(disk) ?? directory);
    }
    this.#disks = { directories: [...disks.values()], checksLeft: regroupEvery };
    return this.#disks.directories;
  }

  async #findFull(): Promise<string | null> {
    let full: string | null = null;
    for (const directory of await this.#directories()) {
      full ??= await this.#timed(fullDirectory([directory]));
    }
    return full;
  }

  async #lookForRoom(): Promise<void> {
    const { logger, changed } = this.#options;
    let full = await this.#findFull();
    if (full === null && this.#full !== null) {
      // The directory that stood for the disk may only be gone, as when the data is put aside.
      this.#disks.checksLeft = 0;
      full = await this.#findFull();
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
      // Overwriting a block would still work while the file system's journal or its allocation hangs.
      const file = await this.#timed(openFile(this.#options.paths.diskCheck, "w", 0o600));
      try {
        await this.#timed(writeFile(file, `${Date.now()}\n`));
        const beganMs = performance.now();
        await this.#timed(syncFile(file));
        this.#options.flushed?.(performance.now() - beganMs);
      } finally {
        await this.#timed(closeFile(file));
      }
      this.#failing = false;
    } catch (error) {
      // A write that fails doesn't count as a disk that hangs. Postgres will report that error itself.
      if (!this.#failing) {
        // A series of failures is logged only once.
        this.#options.logger.warn(`the node's disk can't be written: ${messageOf(error)}`);
      }
      this.#failing = true;
    } finally {
      this.#call = null;
    }
    this.#options.checked?.();
  }
}
