/** Trials of outside services. The operator doesn't wait for them, because a service that hangs must not hold up a repair. */

type Trial<Result> = { readonly print: string; endedAtMs?: number; result: Result };

export class Trials<Result> {
  readonly #pending: Result;
  readonly #retryMsAfter: (result: Result) => number;
  readonly #ended: () => void;
  /** The last one of each slot. */
  readonly #trials = new Map<string, Trial<Result>>();

  /** `pending` stands for the result until the first trial of a print has ended. */
  constructor(pending: Result, retryMsAfter: (result: Result) => number, ended: () => void) {
    this.#pending = pending;
    this.#retryMsAfter = retryMsAfter;
    this.#ended = ended;
  }

  /** Returns the last result for this print, and starts a trial if one is due. `run` must not reject. */
  resultOf(slot: string, print: string, run: () => Promise<Result>, nowMs = performance.now()): Result {
    const before = this.#trials.get(slot);
    const last = before?.print === print ? before : undefined;
    if (last !== undefined && nowMs - (last.endedAtMs ?? nowMs) < this.#retryMsAfter(last.result)) {
      return last.result;
    }
    const trial: Trial<Result> = { print, result: last === undefined ? this.#pending : last.result };
    this.#trials.set(slot, trial);
    void run().then((result) => {
      Object.assign(trial, { result, endedAtMs: performance.now() });
      this.#ended();
    });
    return trial.result;
  }
}
