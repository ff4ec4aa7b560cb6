/**
 * Pushes the WAL that archive_command has put into a repository's queue (lib/backup/src/shared-archive.ts). All of it is
 * committed and checked, so a node that no longer leads goes on.
 */
import { readdir, rm, stat } from "node:fs/promises";
import path from "node:path";
import type { BackupFailure } from "@quorate/backup/backup-failures.ts";
import { BackupError, type Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import type { BackupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { inParallel } from "@quorate/backup/processes.ts";
import { codeOf, messageOf } from "@quorate/common";
import type { ArchiveState } from "./archive-watch.ts";

type Options = {
  readonly paths: Pick<BackupPaths, "queue" | "errorFile" | "readyFile">;
  readonly pgbackrest: Pick<Pgbackrest, "command">;
  readonly processes: number;
  readonly clock: () => number;
};

const pushTimeoutMs = 300_000;
const retryMs = 10_000;

const exists = (file: string): Promise<boolean> => stat(file).then(Boolean, () => false);

/** The oldest comes first. */
export async function queuedIn(queue: string): Promise<string[]> {
  const all = await readdir(queue).catch((error: unknown) =>
    codeOf(error) === "ENOENT" ? [] : Promise.reject(error),
  );
  return all.filter((name) => !name.startsWith(".")).sort();
}

export class WalQueue {
  readonly #options: Options;
  #count = 0;
  #pushed: { readonly name: string; readonly atMs: number } | null = null;
  #failed: { readonly failure: BackupFailure; readonly atMs: number } | null = null;

  constructor(options: Options) {
    this.#options = options;
  }

  /** Tells whether the queue was empty when it was last read. */
  get isEmpty(): boolean {
    return this.#count === 0;
  }

  /** The oldest comes first. */
  async names(): Promise<string[]> {
    const names = await queuedIn(this.#options.paths.queue);
    this.#count = names.length;
    return names;
  }

  /**
   * Returns the state of this one repository. Postgres's own state doesn't show it, because Postgres calls a segment
   * archived as soon as any repository has it.
   */
  async seenThrough(state: ArchiveState): Promise<ArchiveState> {
    const { queue, readyFile } = this.#options.paths;
    const names = await this.names();
    const [oldest] = names;
    const pushed = this.#pushed;
    if (oldest === undefined) {
      const isLater = pushed !== null && pushed.atMs > (state.lastArchivedAtMs ?? 0);
      return isLater
        ? { ...state, lastArchived: state.lastArchived ?? pushed.name, lastArchivedAtMs: pushed.atMs }
        : state;
    }
    const queuedAtMs = (await stat(path.join(queue, oldest)).catch(() => undefined))?.mtimeMs;
    // Until the repository has our stanza, failures are expected and aren't reported.
    const failure = (await exists(readyFile)) ? this.#failed?.failure : undefined;
    return {
      ...state,
      lastArchived: pushed?.name ?? null,
      lastArchivedAtMs: pushed?.atMs ?? null,
      waitingSegments: state.waitingSegments + names.length,
      oldestWaitingAtMs: queuedAtMs ?? state.oldestWaitingAtMs,
      failure: failure ?? state.failure,
    };
  }

  /** Pushes until the queue is empty, or a push fails. It never throws. */
  async drain(): Promise<void> {
    const { processes, clock } = this.#options;
    if (this.#failed !== null && Math.abs(clock() - this.#failed.atMs) < retryMs) {
      return;
    }
    try {
      for (let names = await this.names(); names.length > 0; names = await this.names()) {
        await inParallel(names, processes, (name) => this.#push(name));
      }
      this.#failed = null;
    } catch (error) {
      const failure: BackupFailure =
        error instanceof BackupError
          ? error.failure
          : { code: "archive_failed", message: messageOf(error), todo: `check ${this.#options.paths.queue}` };
      this.#failed = { failure, atMs: clock() };
    }
  }

  /** Tries once more, also right after a failure. Returns what is left. */
  async lastDrain(): Promise<string[]> {
    this.#failed = null;
    await this.drain();
    return this.names();
  }

  async #push(name: string): Promise<void> {
    const { paths, pgbackrest, clock } = this.#options;
    const file = path.join(paths.queue, name);
    try {
      await pgbackrest.command("archiving", ["--no-archive-async", "archive-push", file], {
        timeoutMs: pushTimeoutMs,
      });
    } catch (error) {
      // A full queue drops its oldest file.
      return (await exists(file)) ? Promise.reject(error) : undefined;
    }
    await Promise.all([file, paths.errorFile].map((each) => rm(each, { force: true })));
    this.#failed = null;
    this.#pushed = { name: name.slice(0, 24), atMs: clock() };
  }
}
