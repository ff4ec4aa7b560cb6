/**
 * Replaces segments that the leader's archiver has found damaged and has left out. Each other node's copy is offered
 * to the archiver in turn, and only the archiver judges a copy. extension/src/backup/archive.c describes the files.
 */
import { existsSync } from "node:fs";
import { mkdir, readdir, rename, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import {
  defaultSegmentBytes,
  segmentInHistory,
  segmentNumber,
  type Timeline,
} from "@quorate/backup/wal-archive.ts";
import { codeOf, type Logger, messageOf } from "@quorate/common";
import type { WalSource } from "./archive-copies.ts";

/** These facts are fetched only when a segment is damaged. */
export type Surroundings = {
  readonly sources: readonly WalSource[];
  readonly history: readonly Timeline[];
  /** This is the end of the leader's WAL. */
  readonly endLsn: bigint;
};

export type DamagedSegmentsOptions = {
  readonly dataDirectory: string;
  readonly logger: Pick<Logger, "info" | "warn" | "error">;
  readonly surroundings: () => Promise<Surroundings>;
  /** Marks the segment as ready, and wakes the archiver. */
  readonly offer: (segment: string) => Promise<void>;
  /** Is called when a segment was repaired, or given up. */
  readonly changed: () => void;
};

type Search = {
  readonly sinceMs: number;
  /** Nodes that lack the segment, or whose copy was offered. */
  readonly tried: Set<string>;
  isRechecked: boolean;
  isLost: boolean;
  nextMs: number;
};

/** A node may be restarting. After this time the segment counts as lost, though that node is still asked. */
export const patienceMs = 20_000;
export const retryMs = 60_000;
/** The offers are limited, because each takes the space of three segments until it is archived. */
const maxOffers = 4;

export class DamagedSegments {
  readonly #options: DamagedSegmentsOptions;
  readonly #wal: string;
  readonly #notes: string;
  readonly #searches = new Map<string, Search>();
  #round: Promise<void> | null = null;

  constructor(options: DamagedSegmentsOptions) {
    this.#options = options;
    this.#wal = path.join(options.dataDirectory, "pg_wal");
    this.#notes = path.join(this.#wal, "archive_status/damaged");
  }

  get isSearching(): boolean {
    return [...this.#searches.values()].some(({ isLost }) => !isLost);
  }

  /** Returns undefined if the segment isn't known to be damaged. */
  stateOf(segment: string): "searching" | "lost" | undefined {
    const search = this.#searches.get(segment);
    return search && (search.isLost ? "lost" : "searching");
  }

  /** Call this when the node no longer leads. The archiver's notes stay on disk. */
  forget(): void {
    this.#searches.clear();
  }

  /** Runs one round of repairs, unless one is under way. It may take long, and never throws. */
  tend(nowMs: number): Promise<void> {
    this.#round ??= this.#tend(nowMs)
      .catch((error: unknown) => this.#options.logger.warn({ err: error }, "backups: could not fix WAL"))
      .finally(() => {
        this.#round = null;
      });
    return this.#round;
  }

  #waits(segment: string): boolean {
    return existsSync(path.join(this.#wal, "archive_status", `${segment}.ready`));
  }

  async #tend(nowMs: number): Promise<void> {
    const { logger, changed, surroundings } = this.#options;
    const names = await readdir(this.#notes).catch((error: unknown) => {
      if (codeOf(error) === "ENOENT") {
        return [];
      }
      throw error;
    });
    const noted = names.filter((name) => !name.includes(".")).sort();
    let offers = 0;
    for (const name of names.filter((each) => each.includes("."))) {
      if (this.#waits(path.parse(name).name)) {
        offers++;
      } else {
        await rm(path.join(this.#notes, name), { recursive: true, force: true });
      }
    }
    for (const segment of [...this.#searches.keys()].filter((each) => !noted.includes(each))) {
      this.#searches.delete(segment);
      logger.info({ segment }, "backups: the damaged WAL segment is gone");
      changed();
    }
    let around: Surroundings | undefined;
    for (const segment of noted) {
      const search = this.#searchFor(segment, nowMs);
      if (offers >= maxOffers || nowMs < search.nextMs || this.#waits(segment)) {
        continue;
      }
      around ??= await surroundings();
      if (await this.#offerNext(segment, search, around)) {
        offers++;
      } else if (
        around.sources.every(({ node }) => search.tried.has(node)) ||
        nowMs - search.sinceMs >= patienceMs
      ) {
        await this.#giveUp(segment, search, nowMs);
      }
    }
  }

  #searchFor(segment: string, nowMs: number): Search {
    let search = this.#searches.get(segment);
    if (search === undefined) {
      search = { sinceMs: nowMs, tried: new Set(), isRechecked: false, isLost: false, nextMs: 0 };
      this.#searches.set(segment, search);
      this.#options.logger.error(
        { segment },
        "backups: a WAL segment of this node is damaged, and another node's copy is fetched; check this disk",
      );
    }
    return search;
  }

  /** Returns false if there is nothing to offer now. */
  async #offerNext(segment: string, search: Search, around: Surroundings): Promise<boolean> {
    const { logger, offer } = this.#options;
    for (const source of around.sources.filter(({ node }) => !search.tried.has(node))) {
      try {
        const hasCopy = await this.#fetch(segment, source, around);
        if (hasCopy) {
          await offer(segment);
        }
        search.tried.add(source.node);
        if (hasCopy) {
          return true;
        }
      } catch (error) {
        logger.warn({ segment }, `backups: no copy of the segment from ${source.node}: ${messageOf(error)}`);
      }
    }
    // The node's own file is offered once more, because the disk may have failed only for a moment.
    if (search.isRechecked || !existsSync(path.join(this.#wal, segment))) {
      return false;
    }
    search.isRechecked = true;
    await rm(path.join(this.#notes, `${segment}.copy`), { recursive: true, force: true });
    await offer(segment);
    return true;
  }

  /**
   * Fetches a segment with its neighbours, because the damage may be in their part of a record that crosses the
   * boundary. Returns false if the node lacks the segment.
   */
  async #fetch(segment: string, source: WalSource, { history, endLsn }: Surroundings): Promise<boolean> {
    const own = await source.read(segment, endLsn);
    if (own === null) {
      return false;
    }
    const [fresh, copy] = [
      path.join(this.#notes, `${segment}.new`),
      path.join(this.#notes, `${segment}.copy`),
    ];
    await mkdir(fresh, { recursive: true, mode: 0o700 });
    try {
      await writeFile(path.join(fresh, segment), own, { mode: 0o600 });
      const number = segmentNumber(segment, defaultSegmentBytes);
      for (const near of [number - 1n, number + 1n]) {
        const name = segmentInHistory(history, near, defaultSegmentBytes);
        const bytes = near * BigInt(defaultSegmentBytes) < endLsn ? await source.read(name, endLsn) : null;
        if (bytes !== null) {
          await writeFile(path.join(fresh, name), bytes, { mode: 0o600 });
        }
      }
      await rm(copy, { recursive: true, force: true });
      await rename(fresh, copy);
      return true;
    } finally {
      await rm(fresh, { recursive: true, force: true });
    }
  }

  async #giveUp(segment: string, search: Search, nowMs: number): Promise<void> {
    search.nextMs = nowMs + retryMs;
    if (!search.isLost) {
      search.isLost = true;
      this.#options.logger.error({ segment }, "backups: no node has given a sound copy of the WAL segment");
      this.#options.changed();
    } else if (!existsSync(path.join(this.#wal, segment))) {
      // Postgres has removed it, so the others' copies are gone, too. It is a gap like any other now.
      await rm(path.join(this.#notes, segment), { force: true });
    }
  }
}
