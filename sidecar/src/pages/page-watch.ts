/**
 * Tracks the corrupt pages of this node. Postgres's log, its statistics and backups give hints. A page counts as bad
 * only if the disk can't read it or it fails its checksum, and only for as long as that is so. Orchestrators decide
 * what follows.
 */

import { once } from "node:events";
import { type Logger, messageOf, readLog } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { Ticker } from "@quorate/common/ticker.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { type BadPage, describeBadPage, type Pages } from "@quorate/consensus";
import { checkAllPages } from "./page-check.ts";
import { firstBadBlock, isPageBad } from "./page-file.ts";
import { noPageMemory, type PageMemory, readPageMemory, writePageMemory } from "./page-memory.ts";
import { hintsAtBadPage, type Suspect, suspectIn } from "./page-signs.ts";
import { lastChecksumFailure, namesOf } from "./page-sql.ts";
import { dayMs, rebuildHindrance } from "./rebuild-hindrance.ts";

export type PageWatchOptions = {
  readonly paths: NodePaths;
  readonly postgres: LocalServer;
  /** Returns the incarnation of the present data, or null if there is no data. */
  readonly incarnation: () => string | null;
  readonly isRunning: () => boolean;
  readonly hasChecksums: () => Promise<boolean>;
  /** Why the data must stay as it is. */
  readonly hold: () => string | undefined;
  /** The data that is there has everything that was committed. */
  readonly isComplete: () => boolean;
  readonly removeAside: (incarnation: string) => Promise<void>;
  readonly changed: () => void;
  readonly logger: Logger;
};

const tickMs = 2_000;
/** The list is capped, because more files change no decision, and each one goes into every status. */
const maxBadFiles = 16;
const maxSuspects = 256;
const maxLogPieces = 16;
const statisticsMs = 300_000;
/** A backend reports its statistics at most once a second, and may put that off for ten. */
const hintMs = 15_000;
/** The names of damaged tables and the size of the data are costly, so they are read only at this interval. */
const slowFactsMs = 20_000;
const soundForMs = 3_600_000;
const checkRetryMs = 60_000;
/** A disk with bad pages may also hang, which must not hold back the alarm. */
const maxSaveWaitMs = 5_000;
/** This marks a check that the node has begun by itself. */
const ownFinding = "own";

export class PageWatch {
  readonly #options: PageWatchOptions;
  readonly #ticker = new Ticker(tickMs, () => this.#tick().catch((error) => this.#trouble(error)));
  #memory: PageMemory = noPageMemory;
  #saved: PageMemory = noPageMemory;
  #saving: Promise<unknown> = Promise.resolve();
  /** These files are reported once they are stored, so that a restart of the sidecar can't end an alarm. */
  readonly #unreported = new Set<string>();
  readonly #suspects = new Map<string, Suspect>();
  #logOffset: number | null = null;
  #hintUntilMs = 0;
  #statisticsAtMs = performance.now() + hintMs;
  #slowFactsAtMs = 0;
  #hindrance: string | null = "its room has not been measured yet";
  #check: AbortController | null = null;
  #failedCheck: { readonly why: string; readonly untilMs: number } | null = null;
  #sound: { readonly finding: string; readonly of: string | null; readonly untilMs: number } | null = null;
  #lastTrouble = "";

  constructor(options: PageWatchOptions) {
    this.#options = options;
  }

  async load(): Promise<void> {
    this.#memory = await readPageMemory(this.#options.paths);
    this.#saved = this.#memory;
  }

  start(): void {
    this.#ticker.start();
  }

  stop(): void {
    void this.#ticker.stop();
    this.#check?.abort();
  }

  get report(): Pages {
    const incarnation = this.#options.incarnation();
    const bad =
      incarnation === null ? [] : this.#memory.bad.filter(({ file }) => !this.#unreported.has(file));
    const sound = this.#sound;
    const isSound = bad.length === 0 && sound?.of === incarnation && performance.now() < sound.untilMs;
    return {
      bad,
      foundAt: bad.length === 0 ? null : this.#memory.foundAt,
      soundFor: isSound ? sound.finding : null,
      checking: this.#check !== null,
      hindrance: bad.length === 0 ? null : (this.#options.hold() ?? this.#hindrance),
    };
  }

  suspect(suspect: Suspect): void {
    if (this.#suspects.size < maxSuspects) {
      this.#suspects.set(`${suspect.file} ${suspect.blocks?.first}`, suspect);
    }
  }

  /** Begins to read all pages, unless that is under way. Returns why it can't. */
  check(finding: string, done: () => Promise<void> | void = () => undefined): string | null {
    const { incarnation, isRunning, changed, logger } = this.#options;
    if (this.#failedCheck !== null && performance.now() < this.#failedCheck.untilMs) {
      return this.#failedCheck.why;
    }
    if (this.#check !== null || !isRunning()) {
      return isRunning() ? null : "Postgres doesn't run";
    }
    const [check, of] = [new AbortController(), incarnation()];
    this.#check = check;
    logger.info("checking all pages");
    void this.#readAll(check.signal)
      .then(async (badFiles) => {
        logger.info({ badFiles }, "all pages are checked");
        this.#sound = badFiles === 0 ? { finding, of, untilMs: performance.now() + soundForMs } : null;
        await done();
      })
      .catch((error: unknown) => {
        if (!check.signal.aborted) {
          const why = `the pages can't be checked: ${messageOf(error)}`;
          this.#failedCheck = { why, untilMs: performance.now() + checkRetryMs };
          logger.error(why);
        }
      })
      .finally(() => {
        this.#check = null;
        changed();
      });
    changed();
    return null;
  }

  async #readAll(signal: AbortSignal): Promise<number> {
    if (!(await this.#options.hasChecksums())) {
      throw new Error("this data has no checksums");
    }
    let badFiles = 0;
    const onBadPage = async (file: string, block: number): Promise<boolean> => {
      await this.#noteBadPage(file, block);
      return ++badFiles < maxBadFiles;
    };
    await checkAllPages(this.#options.paths.data, onBadPage, signal);
    return badFiles;
  }

  /** Checks the pages once more, right before the data is put aside. Returns why the data must stay, or null. */
  async whyNoRebuild(): Promise<string | null> {
    await this.#lookAgain();
    if (this.report.bad.length === 0) {
      return "this node has no bad page any more";
    }
    await this.#measure();
    return this.report.hindrance;
  }

  /** Call this before the data is put aside. An attempt that fails also counts against the daily limit. */
  async beginRebuild(): Promise<void> {
    const nowMs = Date.now();
    const rebuiltAtMs = [...this.#memory.rebuiltAtMs.filter((atMs) => nowMs - atMs < dayMs), nowMs];
    this.#check?.abort();
    this.#update({ replaced: this.#options.incarnation(), rebuiltAtMs });
    await this.#save();
  }

  async #tick(): Promise<void> {
    const { incarnation, isRunning } = this.#options;
    if (incarnation() === null) {
      this.#check?.abort();
    }
    try {
      await this.#readLog();
      await this.#lookAgain();
      await this.#confirmSuspects();
      if (isRunning()) {
        await this.#removeOldData();
        await (this.#memory.bad.length > 0 ? this.#learnMore() : this.#readStatistics());
      }
    } finally {
      await this.#save();
    }
  }

  #trouble(error: unknown): void {
    if (messageOf(error) !== this.#lastTrouble) {
      this.#lastTrouble = messageOf(error);
      this.#options.logger.warn({ err: error }, "can't look for bad pages");
    }
  }

  #update(change: Partial<PageMemory>): void {
    this.#memory = { ...this.#memory, ...change };
    this.#options.changed();
  }

  #save(): Promise<void> {
    const save = this.#saving.then(async () => {
      const memory = this.#memory;
      if (memory !== this.#saved) {
        await writePageMemory(this.#options.paths, memory);
        this.#saved = memory;
      }
    });
    this.#saving = save.catch(() => undefined);
    return save;
  }

  async #readLog(): Promise<void> {
    for (let piece = 0; piece < maxLogPieces; piece++) {
      const { lines, offset } = await readLog(this.#options.paths.postgresLog, this.#logOffset);
      this.#logOffset = offset;
      if (lines.length === 0) {
        return;
      }
      for (const line of lines.filter(hintsAtBadPage)) {
        this.#hintUntilMs = performance.now() + hintMs;
        const suspect = suspectIn(line);
        if (suspect !== null) {
          this.suspect(suspect);
        }
      }
    }
  }

  async #confirmSuspects(): Promise<void> {
    const { paths, hasChecksums } = this.#options;
    for (const [key, { file, blocks }] of [...this.#suspects]) {
      this.#suspects.delete(key);
      const block = this.#isNew(file) ? await firstBadBlock(paths.data, file, blocks) : null;
      if (block !== null && (await hasChecksums())) {
        await this.#noteBadPage(file, block);
      }
    }
  }

  #isNew(file: string): boolean {
    const { bad } = this.#memory;
    return bad.length < maxBadFiles && !bad.some((each) => each.file === file);
  }

  async #noteBadPage(file: string, block: number): Promise<void> {
    const page = { file, block, ...(await namesOf(this.#options.postgres, file)) };
    if (!this.#isNew(file)) {
      return;
    }
    const { bad, foundAt } = this.#memory;
    this.#sound = null;
    this.#slowFactsAtMs = 0;
    this.#options.logger.error(`ALARM: a bad page in ${describeBadPage(page)}; see "quorate status"`);
    this.#unreported.add(file);
    this.#update({ bad: [...bad, page], foundAt: bad.length === 0 ? new Date().toISOString() : foundAt });
    await Promise.race([
      this.#save().catch((error) => this.#trouble(error)),
      once(AbortSignal.timeout(maxSaveWaitMs), "abort"),
    ]);
    this.#unreported.delete(file);
    this.#options.changed();
  }

  /** The page may have been written anew, or its table dropped. Data that isn't there may come back as it was. */
  async #lookAgain(): Promise<void> {
    const { paths, incarnation, logger } = this.#options;
    for (const page of incarnation() === null ? [] : this.#memory.bad) {
      if (await isPageBad(paths.data, page.file, page.block)) {
        continue;
      }
      const block = await firstBadBlock(paths.data, page.file);
      this.#replace(page, block === null ? [] : [{ ...page, block }]);
      if (block === null) {
        logger.info(`the bad page in ${describeBadPage(page)} is gone`);
      }
    }
  }

  #replace({ file }: BadPage, by: readonly BadPage[]): void {
    this.#update({ bad: this.#memory.bad.flatMap((each) => (each.file === file ? by : [each])) });
  }

  async #learnMore(): Promise<void> {
    if (performance.now() < this.#slowFactsAtMs) {
      return;
    }
    this.#slowFactsAtMs = performance.now() + slowFactsMs;
    await this.#measure();
    for (const page of this.#memory.bad.filter(({ table }) => table === null)) {
      const names = await namesOf(this.#options.postgres, page.file);
      if (names.table !== null) {
        this.#replace(page, [{ ...page, ...names }]);
      }
    }
  }

  async #measure(): Promise<void> {
    const { paths, changed } = this.#options;
    this.#hindrance = await rebuildHindrance(paths, this.#memory.rebuiltAtMs, Date.now()).catch(messageOf);
    changed();
  }

  /**
   * If the statistics show a checksum failure that the log doesn't explain, it may be anywhere, so all pages are
   * checked.
   */
  async #readStatistics(): Promise<void> {
    const nowMs = performance.now();
    if (this.#check !== null || (nowMs < this.#statisticsAtMs && nowMs >= this.#hintUntilMs)) {
      return;
    }
    this.#statisticsAtMs = nowMs + statisticsMs;
    const failure = await lastChecksumFailure(this.#options.postgres);
    if (failure !== null && failure !== this.#memory.explainedFailure) {
      this.check(ownFinding, () => this.#update({ explainedFailure: failure }));
    }
  }

  async #removeOldData(): Promise<void> {
    const { incarnation, isComplete, removeAside, logger } = this.#options;
    const { replaced, bad } = this.#memory;
    if (replaced === null || replaced === incarnation() || bad.length > 0 || !isComplete()) {
      return;
    }
    if (this.report.soundFor === null) {
      this.check(ownFinding);
      return;
    }
    await removeAside(replaced);
    logger.info("the new copy is complete and sound: the data with the bad pages is removed");
    this.#update({ replaced: null });
  }
}
