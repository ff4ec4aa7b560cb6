/** Collects what has gone wrong in a run, and counts how the turns of each load have ended. */
import { messageOf } from "@quorate/common";
import type { Verdict } from "@quorate/lab/checkers/lists.ts";
import { codeOf, isExpected } from "./errors.ts";
import type { Journal } from "./journal.ts";
import type { Tally } from "./result.ts";

/** Of each kind, because one lost transaction may cause thousands. */
const maxComplaints = 200;
const shownLosses = 5;

export class Findings {
  /** Data are wrong, or the cluster didn't recover. More faults would only destroy the evidence. */
  isBroken = false;
  readonly #journal: Journal;
  readonly #say: (line: string) => void;
  /** The number of faults at each load's last success. */
  readonly #lastSuccess = new Map<string, number>();
  readonly #unexpected = new Set<string>();

  constructor(journal: Journal, say: (line: string) => void) {
    this.#journal = journal;
    this.#say = say;
  }

  /** It fails the run, but the run continues. */
  complain(text: string, kind: keyof Verdict = "other"): void {
    const all = this.#journal.state[kind];
    if (all.length < maxComplaints && !all.includes(text)) {
      all.push(text);
      if (kind === "other" || all.length <= shownLosses) {
        this.#say(`FAILED: ${text}`);
      }
    }
  }

  wrongData(kind: keyof Verdict, text: string): void {
    this.isBroken = true;
    this.complain(text, kind);
  }

  verdict(verdict: Verdict): void {
    for (const kind of ["lost", "seenThenLost", "other"] as const) {
      for (const text of verdict[kind]) {
        this.wrongData(kind, text);
      }
    }
  }

  succeeded(load: string): void {
    this.#tally(load).succeeded += 1;
    this.#lastSuccess.set(load, this.#journal.strikes);
  }

  /** Undefined: it hasn't succeeded in this process. */
  lastSuccess(load: string): number | undefined {
    return this.#lastSuccess.get(load);
  }

  failed(load: string, error: unknown, mayFail?: readonly string[]): void {
    const { errors } = this.#tally(load);
    const isUsual = isExpected(error, mayFail);
    const code = /^(E[A-Z]+)?$/.test(codeOf(error)) ? undefined : codeOf(error);
    const name = `${isUsual ? "" : "unexpected "}${code ?? (isUsual ? "connection" : "error")}`;
    errors[name] = (errors[name] ?? 0) + 1;
    const during = `${load}, during fault ${this.#journal.strikes + 1}`;
    if (!isUsual && !this.#unexpected.has(`${during} ${name}`)) {
      this.#unexpected.add(`${during} ${name}`);
      this.complain(`${during} at ${new Date().toISOString()}: ${codeOf(error)} ${messageOf(error)}`);
    }
  }

  #tally(load: string): Tally {
    const { loads } = this.#journal.state;
    loads[load] ??= { succeeded: 0, errors: {} };
    return loads[load];
  }
}
