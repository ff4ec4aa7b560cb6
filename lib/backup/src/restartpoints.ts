/**
 * Helps pgBackRest to get the restartpoint that a backup from a follower needs. pgBackRest asks for it only once, as soon
 * as the follower has replayed the start of the backup's checkpoint. A follower that lags hasn't seen the checkpoint's
 * end by then, so it makes none, and pgBackRest would wait until its timeout.
 */
import { Ticker } from "@quorate/common/ticker.ts";

const periodMs = 2_000;

export class Restartpoints {
  readonly #ticker: Ticker;

  /** `checkpoint` runs CHECKPOINT on the follower. */
  constructor(checkpoint: () => Promise<unknown>) {
    // This does nothing until another checkpoint has been replayed. If it keeps failing, pgBackRest reports its timeout.
    this.#ticker = new Ticker(periodMs, () => checkpoint().catch(() => undefined));
  }

  /** Asks for restartpoints while the end of pgBackRest's log says that it waits for the follower. */
  follow(logEnd: string): void {
    if (
      logEnd.lastIndexOf("wait for replay on the standby") >
      logEnd.lastIndexOf("replay on the standby reached")
    ) {
      this.#ticker.start();
    } else {
      this.stop();
    }
  }

  stop(): void {
    void this.#ticker.stop();
  }
}
