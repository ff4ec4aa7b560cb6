/**
 * The way of a server's answers to the client that holds the connection, and what that has had of them: if its request
 * must be made again it gets none of it twice.
 */
import type { Holder } from "./holder.ts";
import { Result } from "./result.ts";

export type Seen = {
  /** So many answers that only say that parsing, binding or closing worked. */
  readonly prelude: number;
  /** The shape of the rows that were described among these. */
  readonly rows: number;
  readonly notices: number;
};

export const nothingSeen: Seen = { prelude: 0, rows: 0, notices: 0 };

export class Answers {
  readonly result = new Result();
  #holder: Holder | undefined;
  /** What the client gets in the place of the message that is being handled. */
  #instead: Buffer | undefined;
  /** What it gets in the place of errors that were asked for. */
  #failures: Buffer[] | undefined;
  #waking: Holder | undefined;
  /** Answers that it has seen since its request began, but for those of the prelude. */
  #count = 0;
  /** How many it had already before its request was made again. */
  #hidden = 0;
  #prelude = 0;
  #rows = 0;
  #notices = 0;
  #hiddenNotices = 0;
  #failed = false;

  get holder(): Holder | undefined {
    return this.#holder;
  }

  goTo(holder: Holder | undefined): void {
    this.#holder = holder;
  }

  forward(bytes: Buffer, start: number, end: number): void {
    if (end > start) {
      this.#holder?.link.send(bytes, start, end);
    }
  }

  replace(bytes: Buffer | undefined): void {
    this.#instead = bytes;
  }

  get instead(): Buffer | undefined {
    return this.#instead;
  }

  sendInstead(): void {
    const instead = this.#instead;
    if (instead === undefined) {
      return;
    }
    this.#instead = undefined;
    this.forward(instead, 0, instead.length);
  }

  /** The next error that was asked for is replaced by this one. */
  fail(error: Buffer): void {
    this.#failures ??= [];
    this.#failures.push(error);
  }

  get failure(): Buffer | undefined {
    return this.#failures?.[0];
  }

  failureOver(): void {
    this.#failures?.shift();
  }

  /** The holder hears, after this message, that what it waits for is known, or won't come. */
  wakeHolder(): void {
    this.#waking = this.#holder;
  }

  get wakes(): boolean {
    return this.#waking !== undefined;
  }

  wake(): void {
    const holder = this.#waking;
    this.#waking = undefined;
    holder?.wake();
  }

  /** An error has come since the last ReadyForQuery. */
  get failed(): boolean {
    return this.#failed;
  }

  fails(): void {
    this.#failed = true;
  }

  failedNoMore(): void {
    this.#failed = false;
  }

  // --- what it has had

  get none(): boolean {
    return this.#count === 0;
  }

  count(): void {
    this.#count++;
  }

  get seen(): Seen {
    return { prelude: this.#prelude, rows: this.#rows, notices: this.#notices };
  }

  /** The client has had this of the answers to what is sent now. */
  hide({ prelude, rows, notices }: Seen): void {
    this.#notices = notices;
    this.#hiddenNotices = notices;
    this.#hidden = prelude;
    this.#prelude = prelude;
    this.#rows = rows;
  }

  /** The client has had the next answer of the prelude. */
  get hides(): boolean {
    return this.#hidden > 0;
  }

  hideNoMore(): void {
    this.#hidden = 0;
  }

  /** An answer that is the same wherever a request is made. True: the client gets it, as it hasn't had it. */
  prelude(): boolean {
    if (this.#hidden > 0) {
      this.#hidden--;
      return false;
    }
    this.#prelude++;
    return true;
  }

  /** The same of a notice. A sharded session gets all of them, because they tell it about the server's transaction. */
  notice(): boolean {
    if (this.#hiddenNotices > 0 && this.#holder?.link.whole === undefined) {
      this.#hiddenNotices--;
      return false;
    }
    this.#notices++;
    return true;
  }

  /** Rows are described; undefined: they aren't those that the client was told of when its request was made first. */
  describe(shape: number): boolean | undefined {
    if (this.#rows !== 0 && this.#hidden === 0) {
      this.#count++;
    }
    const shown = this.prelude();
    const changed = !shown && shape !== this.#rows;
    if (changed) {
      this.#count++;
    }
    this.#rows = shape;
    return changed ? undefined : shown;
  }

  /** A request is done. `another`: what has been kept can't be made again by itself. */
  requestDone(another: boolean): void {
    this.#notices = 0;
    this.#hiddenNotices = 0;
    if (another) {
      this.#count++;
      return;
    }
    this.#count = 0;
    this.#prelude = 0;
    this.#rows = 0;
  }
}
