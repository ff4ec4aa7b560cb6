/** Logs the steps of the trial as they happen. A run is long, so it can also wait at a failed step until that is repaired. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf, poll } from "@quorate/common";

const maxHoldMs = 3_600_000;

export class Steps {
  /** The steps at which the run has waited. Such a run doesn't pass. */
  readonly held: string[] = [];
  readonly #dir: string;

  constructor(dir: string) {
    this.#dir = dir;
  }

  /** A string that `act` returns is logged, too. */
  async take(what: string, act: () => Promise<unknown>): Promise<void> {
    const sinceMs = performance.now();
    try {
      const said = await act();
      console.error(`${what}: done in ${Math.round((performance.now() - sinceMs) / 1_000)} s`);
      if (typeof said === "string") {
        console.error(said.trimEnd().replace(/^/gm, "  | "));
      }
    } catch (error) {
      console.error(`${what}: ${messageOf(error)}`);
      const choice = process.env["QUORATE_TRIAL_HOLD"] === undefined ? "fail" : await this.#hold(what);
      if (choice === "retry") {
        await this.take(what, act);
      } else if (choice !== "skip") {
        throw error;
      }
    }
  }

  #hold(what: string): Promise<string> {
    const file = path.join(this.#dir, `hold-${this.held.push(what)}`);
    writeFileSync(file, "");
    console.error(`${what}: waiting until you write "retry", "skip" or "fail" into ${file}`);
    const choice = () => (existsSync(file) ? readFileSync(file, "utf8").trim() || undefined : "fail");
    return poll(choice, { what: `a choice in ${file}`, timeoutMs: maxHoldMs, intervalMs: 1_000 });
  }
}
