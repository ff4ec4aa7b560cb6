/** Work of a stream that runs beside it, one at a time. A failure ends the stream only if it lasts. */
import type { FeedContext } from "./context.ts";
import { isPassing } from "./shard-reader.ts";

/** Work that has failed is tried again each second, for as long as it is needed. */
const forgetMs = 5_000;

export class BackgroundTask {
  readonly #context: FeedContext;
  readonly #fail: (error: unknown) => void;
  #running: Promise<void> | undefined;
  #failing: { readonly sinceMs: number; readonly lastMs: number } | undefined;

  constructor(context: FeedContext, fail: (error: unknown) => void) {
    this.#context = context;
    this.#fail = fail;
  }

  /** Undefined: nothing runs. It is never rejected. */
  get running(): Promise<void> | undefined {
    return this.#running;
  }

  /** Unless it runs already. */
  start(work: () => Promise<unknown>): void {
    const { client, pool, walSenders } = this.#context;
    const startedMs = walSenders.shared.nowMs();
    const failed = (error: unknown): void => {
      const nowMs = walSenders.shared.nowMs();
      const before = this.#failing;
      const sinceMs =
        before !== undefined && startedMs - before.lastMs < forgetMs ? before.sinceMs : startedMs;
      this.#failing = { sinceMs, lastMs: nowMs };
      if (!isPassing(error) || nowMs - sinceMs > pool.limits.waitMs) {
        this.#fail(error);
      }
    };
    const succeeded = (): void => {
      this.#failing = undefined;
    };
    this.#running ??= work()
      .then(succeeded, failed)
      .then(() => {
        this.#running = undefined;
        client.wake();
      });
  }
}
