/**
 * Watches the data directory for what Postgres doesn't report: data that was deleted, missing data that has come back,
 * damage, and data that was put aside.
 */
import { access } from "node:fs/promises";
import { codeOf, type Logger, messageOf, sendSignal } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { Aside } from "@quorate/proto";
import { listAside } from "./aside.ts";
import { findDamage } from "./damage.ts";
import type { DataDirectory } from "./data-directory.ts";
import type { LifeStore } from "./life-store.ts";
import type { Supervisor } from "./supervisor.ts";

const intervalMs = 500;

const lacksLockFile = (directory: string): Promise<boolean> =>
  access(`${directory}/postmaster.pid`).then(
    () => false,
    (error: unknown) => codeOf(error) === "ENOENT",
  );

export type DataWatchOptions = {
  readonly directory: string;
  readonly data: DataDirectory;
  readonly lives: LifeStore;
  readonly supervisor: Supervisor;
  /** Is called when data that was missing is there again. */
  readonly found: () => void;
  readonly changed: () => void;
  readonly logger: Logger;
};

export class DataWatch {
  readonly #options: DataWatchOptions;
  #damage: string | null = null;
  #aside: readonly Aside[] = [];
  /** It runs while the data is absent, and once after each change of the phase. */
  readonly #ticker = new Ticker(intervalMs, () => this.#lookForData());
  #isStarted = false;
  #hasDataReturned = false;

  constructor(options: DataWatchOptions) {
    this.#options = options;
  }

  get damage(): string | null {
    return this.#damage;
  }

  get aside(): readonly Aside[] {
    return this.#aside;
  }

  start(): void {
    this.#isStarted = true;
    this.#ticker.start();
    this.lookAside();
  }

  stop(): void {
    this.#isStarted = false;
    void this.#ticker.stop();
  }

  /** Damage stays reported while Postgres is tried again, until Postgres runs or the data is replaced. */
  phaseChanged(): void {
    const { supervisor, directory, logger } = this.#options;
    const { phase, lastExit } = supervisor;
    if (this.#isStarted) {
      this.#ticker.runIn(intervalMs);
    }
    if (phase === "failed") {
      findDamage(directory, lastExit).then(
        (damage) => this.#setDamage(damage),
        (error: unknown) => logger.warn({ err: error }, "can't check the data for damage"),
      );
    } else if (phase !== "starting") {
      this.#setDamage(null);
    }
  }

  #setDamage(damage: string | null): void {
    if (damage === this.#damage) {
      return;
    }
    this.#damage = damage;
    this.#options.changed();
  }

  /** Call this after data was put aside, put back or removed. */
  lookAside(): void {
    const { data, lives, changed, logger } = this.#options;
    listAside(data.aside(), lives).then(
      (aside) => {
        this.#aside = aside;
        changed();
      },
      (error: unknown) => logger.warn({ err: error }, "can't list the data that was put aside"),
    );
  }

  /**
   * Postgres stops itself if its lock file is gone, but it looks only once a minute, and a leader would fail its clients
   * until then. So we send the same signal. A directory that was only moved is still its working directory, and works.
   */
  async stopIfDeleted(): Promise<void> {
    const { supervisor, directory, logger } = this.#options;
    const { pid } = supervisor;
    const stillRuns = (): boolean => supervisor.phase === "running" && supervisor.pid === pid;
    if (pid === null || !stillRuns() || !(await lacksLockFile(directory))) {
      return;
    }
    if ((await lacksLockFile(`/proc/${pid}/cwd`)) && stillRuns()) {
      logger.error(
        { directory },
        "postmaster.pid was deleted, perhaps with all data, so Postgres is stopped",
      );
      sendSignal(pid, "SIGQUIT");
    }
  }

  #lookForData(): void {
    if (this.#options.supervisor.phase !== "absent") {
      void this.#ticker.stop();
    }
    if (this.#hasDataReturned || !this.#isBack()) {
      return;
    }
    this.#hasDataReturned = true;
    // This waits for its turn in the supervisor, because an operator may be putting the data back at this moment.
    void this.#options.supervisor.exclusively(async () => {
      this.#hasDataReturned = this.#isBack();
      if (this.#hasDataReturned) {
        this.#options.found();
      }
    });
  }

  #isBack(): boolean {
    const { supervisor, data, logger } = this.#options;
    try {
      return supervisor.phase === "absent" && data.exists();
    } catch (error) {
      logger.debug({ reason: messageOf(error) }, "the data directory can't be read yet");
      return false;
    }
  }
}
