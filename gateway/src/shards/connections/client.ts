/** The client of a sharded session: its whole messages, and answers that can be taken back until they are sent. */

import { be, fe } from "@quorate/wire/codec.ts";
import { isValidLength } from "@quorate/wire/frontend.ts";
import type { RequestTrace } from "../../session/request-trace.ts";
import { deadLink, type Link, queueHighBytes, type Transport } from "../../transport/transport.ts";
import { MessageQueue } from "./message-queue.ts";
import type { Failure } from "./messages.ts";
import { Prelude, withoutSent } from "./preludes.ts";

/** As PostgreSQL's own buffer. */
export const heldBytes = 8192;
/** What the session reads once the client has left. */
const farewell = Buffer.of(fe.terminate, 0, 0, 0, 4);
/** And instead of a message with an impossible length. */
export const brokenLength = Buffer.of(0, 0, 0, 0, 4);

export class Client {
  readonly trace: () => RequestTrace | undefined;
  readonly #transport: Transport;
  readonly #getsError: ((error: Buffer) => void) | undefined;
  #link: Link;
  #input = new MessageQueue();
  #wake: (() => void) | undefined;
  #paused = false;
  /** The fast path has its request: the session reads nothing meanwhile. */
  #lent = false;
  #held: Buffer[] = [];
  #heldBytes = 0;
  #sent = 0;
  #prelude: Prelude | undefined;
  /** The types of the messages that it has got from an earlier attempt of its statement. */
  #repeated: number[] | undefined;
  #lastingEffects = 0;
  #rows = 0;
  #rowBytes = 0;
  #waitsSinceMs: number | undefined;

  /** `getsError` is told of each error that is sent, and not of one that is taken back. */
  constructor(
    link: Link,
    transport: Transport,
    trace: Client["trace"] = () => undefined,
    getsError?: (error: Buffer) => void,
  ) {
    this.#getsError = getsError;
    this.trace = trace;
    this.#link = link;
    this.#transport = transport;
  }

  get link(): Link {
    return this.#link;
  }

  get transport(): Transport {
    return this.#transport;
  }

  get gone(): boolean {
    return this.#link === deadLink;
  }

  /** None while it moves; the same connection again if it could not go. */
  setLink(link: Link): void {
    this.#link = link;
  }

  // --- what it sends

  get unread(): Buffer {
    return this.#input.all;
  }

  data(bytes: Buffer, start: number, end: number): void {
    this.#input.add(bytes, start, end);
    if (this.#input.size > queueHighBytes && this.#input.peek() !== undefined) {
      this.#paused = true;
      this.#link.pause();
    }
    this.wake();
  }

  /** What it has sent before is still read. */
  closed(): void {
    this.trace()?.clientLeft();
    this.#link = deadLink;
    this.wake();
  }

  fatal(error: Failure): void {
    this.send(error.asFatal);
    this.close();
  }

  /** Nothing more is read, or sent. */
  close(): void {
    const link = this.#link;
    this.flush();
    this.#input = new MessageQueue();
    this.closed();
    this.#transport.turn(() => link.close());
  }

  /** The next message, if it is here. It stays the next one. */
  get ready(): Buffer | undefined {
    const { type, length } = this.#input;
    if (length !== undefined && !isValidLength(type, length)) {
      return brokenLength;
    }
    return this.#input.peek() ?? (this.gone ? farewell : undefined);
  }

  /** Until more has come, or somebody calls `wake`. */
  more(): Promise<void> {
    this.flush();
    if (this.#paused) {
      this.#paused = false;
      this.#transport.turn(() => this.#link.resume());
    }
    return this.#woken();
  }

  #woken(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  wake(): void {
    this.#transport.began();
    this.#wake?.();
    this.#wake = undefined;
  }

  async peek(): Promise<Buffer> {
    this.#waitsSinceMs = this.#transport.nowMs();
    // Answers of the gateway's own must not pile up for a client that doesn't read.
    while (this.#link.queued > queueHighBytes) {
      await this.#woken();
    }
    while (this.#lent || this.ready === undefined) {
      await (this.#lent ? this.#woken() : this.more());
    }
    this.#waitsSinceMs = undefined;
    return this.ready;
  }

  /** Since when the session waits for its next message. Undefined: it is working. */
  get waitsSinceMs(): number | undefined {
    return this.#lent ? undefined : this.#waitsSinceMs;
  }

  /** The message that was looked at has been dealt with. */
  drop(): void {
    this.#input.take();
  }

  // --- for the fast path

  get input(): MessageQueue {
    return this.#input;
  }

  /** The session waits for a message, and nothing is in the way of the next one. */
  get awaited(): boolean {
    return this.waitsSinceMs !== undefined && this.#input.size === 0 && this.#link.queued <= queueHighBytes;
  }

  get lent(): boolean {
    return this.#lent;
  }

  lend(): void {
    this.#lent = true;
  }

  /** The session reads on, if there is something to read. */
  giveBack(): void {
    this.#lent = false;
    this.active();
    if (this.#input.size > 0 || this.#paused || this.gone) {
      this.wake();
    }
  }

  /** It has sent something that the session didn't read, and is idle from now on. */
  active(): void {
    this.#waitsSinceMs = this.#transport.nowMs();
  }

  /** Within a turn: sends what is held, and then these bytes. */
  pass(bytes: Buffer, start: number, end: number): void {
    if (this.#repeated !== undefined) {
      this.send(Buffer.from(bytes.subarray(start, end)));
      this.#sendHeld();
      return;
    }
    this.#sendHeld();
    this.#sent++;
    this.trace()?.tells(bytes, start);
    this.#link.send(bytes, start, end);
  }

  // --- what it gets

  /** `rows`: how many DataRows it has, if it begins with one. */
  send(bytes: Buffer, rows = 1): void {
    if (this.#repeated === undefined) {
      this.#hold(bytes, rows);
      return;
    }
    const before = this.#repeated.length;
    const fresh = withoutSent(bytes, this.#repeated);
    if (this.#repeated.length < before) {
      this.#sent++; // no further attempt may take back what was left out
    }
    this.#repeated = this.#repeated.length > 0 ? this.#repeated : undefined;
    fresh.forEach((message) => void this.#hold(message));
  }

  #hold(bytes: Buffer, rows = 1): void {
    this.trace()?.tells(bytes);
    if (bytes[0] === be.dataRow || bytes[0] === be.copyData) {
      this.#rows += rows;
      this.#rowBytes += bytes.length;
    }
    this.#held.push(bytes);
    this.#heldBytes += bytes.length;
    if (this.#heldBytes > heldBytes) {
      this.flush();
    }
  }

  flush(): void {
    if (this.#held.length > 0) {
      this.#transport.turn(() => this.#sendHeld());
    }
  }

  #sendHeld(): void {
    const held = this.#held;
    if (held.length === 0) {
      return;
    }
    if (held[held.length - 1]?.[0] === be.notice) {
      this.#prelude = this.#prelude?.goesOnAt(this.#sent) ? this.#prelude : new Prelude(this.#sent);
      this.#prelude.add(held);
    }
    this.#sent += held.length;
    this.#held = [];
    this.#heldBytes = 0;
    for (const bytes of held) {
      if (bytes[0] === be.error) {
        this.#getsError?.(bytes);
      }
      this.#link.send(bytes, 0, bytes.length);
    }
  }

  /** Returns the rows that the general path has given it since the last call, and their size. */
  takeResultSize(): { rows: number; bytes: number } {
    const size = { rows: this.#rows, bytes: this.#rowBytes };
    this.#rows = this.#rowBytes = 0;
    return size;
  }

  /** How many messages it was given. */
  get mark(): number {
    return this.#sent + this.#held.length;
  }

  /** Whether some of what it was given since `mark` has been sent, and so can't be taken back. */
  hasSentSince(mark: number): boolean {
    return mark < this.#sent;
  }

  /** The statement has had an effect that no rollback undoes. That counts as a message which can't be taken back. */
  forbidRepeat(): void {
    this.#sendHeld();
    this.#sent++;
    this.#lastingEffects++;
  }

  /** How often `forbidRepeat` was called. It is for code that keeps an attempt's messages to itself. */
  get lastingEffects(): number {
    return this.#lastingEffects;
  }

  /** Whether it has been sent nothing since `mark` but notices and what comes before rows. */
  canRepeat(mark: number): boolean {
    return this.#prelude?.between(mark, this.#sent) !== undefined;
  }

  /** Whether its statement is being repeated after a notice, which works only once. */
  get isRepeating(): boolean {
    return this.#repeated !== undefined;
  }

  /** Like `takeBack`. If it `canRepeat`, the messages that it has already got are left out of the next answer. */
  repeatFrom(mark: number): boolean {
    const sent = this.hasSentSince(mark) ? this.#prelude?.between(mark, this.#sent) : undefined;
    this.#repeated = sent ?? this.#repeated;
    return this.takeBack(sent === undefined ? mark : this.#sent);
  }

  /** Takes back what it was given since `mark`. Returns false, and does nothing, if some of that has been sent. */
  takeBack(mark: number): boolean {
    if (this.hasSentSince(mark)) {
      return false;
    }
    for (const bytes of this.#held.splice(mark - this.#sent)) {
      this.#heldBytes -= bytes.length;
    }
    return true;
  }
}
