/**
 * A listener changes from one server connection to another, while both listen. Both get all notifications in the same
 * order, also a mark that the gateway sends. Those before the mark come from the old one, and the others from the new
 * one. So none is lost, repeated or overtaken. Pure.
 */

export class Cutover {
  /** The payload of its mark. */
  readonly mark: string;
  readonly #deliver: (message: Buffer) => void;
  /** From the new one, until the old one has got as far. */
  #held: Buffer[] = [];
  #heldBytes = 0;
  #oldHasEnded = false;
  #newHasBegun = false;

  constructor(mark: string, deliver: (message: Buffer) => void) {
    this.mark = mark;
    this.#deliver = deliver;
  }

  get isOver(): boolean {
    return this.#oldHasEnded && this.#newHasBegun;
  }

  /** The old one is still the only source. */
  get isUntouched(): boolean {
    return !this.#oldHasEnded && !this.#newHasBegun;
  }

  get heldBytes(): number {
    return this.#heldBytes;
  }

  fromOld(message: Buffer): void {
    if (!this.#oldHasEnded) {
      this.#deliver(message);
    }
  }

  fromNew(message: Buffer): void {
    if (this.isOver) {
      this.#deliver(message);
    } else if (this.#newHasBegun) {
      this.#held.push(message);
      this.#heldBytes += message.length;
    }
  }

  oldHasMark(): void {
    this.#oldHasEnded = true;
    this.#heldBytes = 0;
    for (const message of this.#held.splice(0)) {
      this.#deliver(message);
    }
  }

  newHasMark(): void {
    this.#newHasBegun = true;
  }
}
