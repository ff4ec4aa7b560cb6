/**
 * Periodic work. Waking an idle process costs more than most of this work, so the tickers of a process run on a common
 * beat of one second, and share their wake-ups. A ticker never keeps the process alive.
 */

const beatMs = 1_000;
/** A pause of this length may end up to one beat early. A shorter one is a retry or a deadline, and is kept exactly. */
const alignedFromMs = 5 * beatMs;

/**
 * Returns the time until the next multiple of the period. A timer may fire a little early, so a multiple that is very
 * near is skipped.
 */
export function untilBeatMs(periodMs: number, nowMs = performance.now()): number {
  const leftMs = periodMs - (nowMs % periodMs);
  return Math.ceil(leftMs < periodMs / 10 ? leftMs + periodMs : leftMs);
}

/** Returns the delay before a ticker's next run. `askedMs` is the pause that its work has returned, if any. */
export function nextDelayMs(periodMs: number, askedMs: number | undefined, nowMs: number): number {
  const pauseMs = askedMs ?? periodMs;
  const isAligned = pauseMs % beatMs === 0 && pauseMs >= (askedMs === undefined ? beatMs : alignedFromMs);
  return isAligned ? pauseMs - beatMs + untilBeatMs(beatMs, nowMs) : pauseMs;
}

/** Repeats a piece of work until it is stopped. Two runs never overlap. */
export class Ticker {
  readonly #periodMs: number;
  readonly #work: () => unknown;
  /** The timer of the next run, or of the run that is under way. It is undefined exactly while the ticker is stopped. */
  #timer: NodeJS.Timeout | undefined;
  #running: Promise<void> = Promise.resolve();

  /**
   * If `work` returns a number, that replaces the period for the following pause. If it throws, the error is an uncaught
   * exception, as it is with `setInterval`, and the ticker goes on if the process does.
   */
  constructor(periodMs: number, work: () => unknown) {
    this.#periodMs = periodMs;
    this.#work = work;
  }

  get isStarted(): boolean {
    return this.#timer !== undefined;
  }

  /** Does nothing if the ticker is started already. */
  start(afterMs = this.#periodMs): void {
    if (!this.isStarted) {
      this.runIn(afterMs);
    }
  }

  /** Moves the next run, and starts the ticker if it is stopped. A run that is under way ends first. */
  runIn(afterMs: number): void {
    clearTimeout(this.#timer);
    const timer = setTimeout(() => {
      this.#running = this.#running.then(() => this.#run(timer));
    }, afterMs).unref();
    this.#timer = timer;
  }

  /** The promise is fulfilled when the run that is under way has ended. */
  stop(): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    return this.#running;
  }

  /** The ticker may be stopped or rescheduled while this run waits for its turn, and also during the work. */
  async #run(timer: NodeJS.Timeout): Promise<void> {
    if (this.#timer !== timer) {
      return;
    }
    let asked: unknown;
    try {
      asked = await this.#work();
    } catch (error) {
      // A rejection would stay in `#running`, where it would cancel all later runs and fail each stop.
      process.nextTick(() => {
        throw error;
      });
    }
    if (this.#timer === timer) {
      const askedMs = typeof asked === "number" ? asked : undefined;
      this.runIn(nextDelayMs(this.#periodMs, askedMs, performance.now()));
    }
  }
}
