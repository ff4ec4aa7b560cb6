/** Repeats a piece of work, with a pause after each run, until it is stopped. Two runs never overlap. */
export class Ticker {
  readonly #pauseMs: number;
  readonly #work: () => Promise<void>;
  #timer: NodeJS.Timeout | undefined;
  #running: Promise<void> = Promise.resolve();

  /** `work` must not throw. */
  constructor(pauseMs: number, work: () => Promise<void>) {
    this.#pauseMs = pauseMs;
    this.#work = work;
  }

  /** Does nothing if it is started already. */
  start(afterMs = this.#pauseMs): void {
    this.#timer ??= setTimeout(async () => {
      const timer = this.#timer;
      this.#running = this.#running.then(this.#work);
      await this.#running;
      if (this.#timer === timer) {
        this.#timer = undefined;
        this.start();
      }
    }, afterMs).unref();
  }

  /** Fulfilled when the present run has ended. */
  stop(): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    return this.#running;
  }
}
