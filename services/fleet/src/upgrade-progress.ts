/** What `fleet upgrade` has done. The file outlasts the command only if that was killed, and then `fleet tend` continues. */
import { existsSync, mkdirSync, rmSync } from "node:fs";
import path from "node:path";
import { checkFormat, formats, readJsonFile, sendSignal, stamped, writeDurable } from "@quorate/common";
import { betweenSteps } from "@quorate/control/interrupt.ts";

type Stored = { readonly release: string; readonly finished: readonly string[] };

const fileIn = (dir: string): string => path.join(dir, "jobs", "upgrade.json");

export class UpgradeProgress {
  /** An earlier command has begun the upgrade to this release. */
  readonly isResumed: boolean;
  readonly #file: string;
  readonly #release: string;
  readonly #finished: Set<string>;

  static isUnfinished(dir: string): boolean {
    return existsSync(fileIn(dir));
  }

  /** The caller has the fleet's lock. */
  constructor(dir: string, release: string) {
    this.#file = fileIn(dir);
    this.#release = release;
    const stored = existsSync(this.#file) ? readJsonFile<Stored>(this.#file) : undefined;
    if (stored !== undefined) {
      checkFormat(formats.jobRequest, stored, this.#file);
    }
    this.isResumed = stored?.release === release;
    this.#finished = new Set(this.isResumed ? stored?.finished : []);
  }

  /** An error or Ctrl-C ends the upgrade, so that nothing restarts again and again. */
  async keptDuring(work: () => Promise<void>): Promise<void> {
    const forget = (): void => rmSync(this.#file, { force: true });
    const cancel = (): void => {
      forget();
      sendSignal(process.pid, "SIGINT");
    };
    mkdirSync(path.dirname(this.#file), { recursive: true, mode: 0o700 });
    await this.#write();
    process.once("SIGINT", cancel);
    try {
      await work();
    } finally {
      process.off("SIGINT", cancel);
      forget();
    }
  }

  async once(step: string, work: () => Promise<unknown>): Promise<void> {
    if (!this.#finished.has(step)) {
      await work();
      this.#finished.add(step);
      await this.#write();
      betweenSteps();
    }
  }

  #write(): Promise<void> {
    const stored: Stored = { release: this.#release, finished: [...this.#finished] };
    return writeDurable(this.#file, JSON.stringify(stamped(formats.jobRequest, stored)));
  }
}
