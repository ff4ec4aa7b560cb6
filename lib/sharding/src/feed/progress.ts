/** What the consumer has confirmed, and the newest checkpoint that this allows (F3). */
import { type Checkpoint, type Lsn, positionOf } from "./positions.ts";

export type Saved = { readonly confirmed: Lsn; readonly checkpoint: Checkpoint };

const maxOffered = 1_024;

const reachedBy = ({ base, cursors }: Checkpoint): Lsn => positionOf(base, cursors);

export class Progress {
  #saved: Saved;
  #offered: Checkpoint[] = [];

  constructor(saved: Saved) {
    this.#saved = saved;
  }

  /** It is another object when there is more to save. */
  get saved(): Saved {
    return this.#saved;
  }

  offer(checkpoint: Checkpoint): void {
    if (reachedBy(checkpoint) <= reachedBy(this.#offered.at(-1) ?? this.#saved.checkpoint)) {
      return;
    }
    if (this.#offered.length === maxOffered) {
      this.#offered = this.#offered.filter((_, at) => at % 2 === 0);
    }
    this.#offered.push(checkpoint);
    this.#advance(this.#saved.confirmed);
  }

  /** `sent`: the merge's position. A consumer can't confirm more. */
  confirm(flushed: Lsn, sent: Lsn): void {
    const confirmed = flushed < sent ? flushed : sent;
    if (confirmed > this.#saved.confirmed) {
      this.#saved = { ...this.#saved, confirmed };
      this.#advance(confirmed);
    }
  }

  #advance(confirmed: Lsn): void {
    const beyond = this.#offered.findIndex((each) => reachedBy(each) > confirmed);
    const checkpoint = this.#offered.splice(0, beyond < 0 ? this.#offered.length : beyond).at(-1);
    if (checkpoint !== undefined) {
      this.#saved = { confirmed, checkpoint };
    }
  }
}
