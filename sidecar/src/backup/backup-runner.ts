/** Runs one backup, restore test or verification at a time, and tells how it went. */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { BackupWork, Outcome } from "@quorate/backup/backup-work.ts";
import type { Logger } from "@quorate/common";
import type { BackupEvent } from "./backup-events.ts";

type Options = {
  readonly work: Omit<BackupWork, "onPercent">;
  readonly logger: Logger;
  readonly clock: () => number;
  readonly changed: () => void;
  /** Is called after each job, because the repository may have changed. */
  readonly ended: () => void;
  readonly tell: (event: BackupEvent) => void;
};

export type Job = {
  readonly what: string;
  readonly row: BackupEvent["row"];
  readonly reason: string;
  readonly run: (work: BackupWork) => Promise<Outcome>;
  /** This isn't called if the job was only too early and will be tried again. */
  readonly done: (outcome: Outcome) => void;
};

const retryMs = 10_000;

export class BackupRunner {
  readonly #options: Options;
  #running: BackupReport["running"] = null;
  #work: Promise<void> = Promise.resolve();
  #notBeforeMs = 0;

  constructor(options: Options) {
    this.#options = options;
  }

  get running(): BackupReport["running"] {
    return this.#running;
  }

  /** A pause that has become longer than it was planned counts as over, because the clock must have been set back. */
  isFree(nowMs: number): boolean {
    return this.#running === null && (nowMs >= this.#notBeforeMs || nowMs < this.#notBeforeMs - 2 * retryMs);
  }

  /** Waits for the running job. The caller must have aborted the signal first. */
  end(): Promise<void> {
    return this.#work;
  }

  begin({ what, row, reason, run, done }: Job): void {
    const { work, logger, clock, changed, ended, tell } = this.#options;
    const running = { what, since: new Date().toISOString(), percent: null };
    this.#running = running;
    changed();
    logger.info({ what }, "backups: begun");
    const startedMs = performance.now();
    const onPercent = (percent: number): void => {
      this.#running = { ...running, percent };
      changed();
    };
    this.#work = run({ ...work, onPercent })
      .then((outcome) => {
        if (work.signal.aborted) {
          return;
        }
        const { ok, message } = outcome.run;
        if (outcome.retry) {
          logger.info({ what }, `backups: later: ${message}`);
          this.#notBeforeMs = clock() + retryMs;
          return;
        }
        if (ok) {
          logger.info({ what }, `backups: ${message}`);
        } else {
          logger.error({ what, code: outcome.problem?.code }, `backups: ${message}`);
        }
        done(outcome);
        const code = outcome.problem === null ? {} : { code: outcome.problem.code };
        const durationMs = performance.now() - startedMs;
        tell({ row, reason, outcome: outcome.result ?? message, ok, durationMs, ...code });
      })
      .catch((error: unknown) => logger.error({ err: error, what }, "backups: failed"))
      .finally(() => {
        this.#running = null;
        ended();
        changed();
      });
  }
}
