/**
 * The messages of a server as they come: framed, never decoded. Rows pass as ranges of the shared read buffer; only the
 * few messages that tell something about the session's state are given to the class that knows what they mean.
 */

import { be, int32, maxMessageBytes } from "@quorate/wire/codec.ts";
import type { Connection } from "./connection.ts";
import { owed } from "./ledger.ts";
import { LongReport } from "./long-report.ts";
import type { MemoryEstimate } from "./memory-estimate.ts";
import type { Progress } from "./receipts.ts";
import { handleMessage } from "./server-messages.ts";

/** Messages that must be here as a whole before they are handled. */
const whole = new Uint8Array(256);
for (const type of [
  be.commandComplete,
  be.readyForQuery,
  be.error,
  be.notice,
  be.parameterStatus,
  be.rowDescription,
  be.parameterDescription,
  be.parseComplete,
  be.bindComplete,
  be.closeComplete,
  be.noData,
  be.portalSuspended,
  be.emptyQuery,
  be.authentication,
  be.backendKeyData,
  be.negotiateVersion,
  be.notification,
]) {
  whole[type] = 1;
}
/** A longer error or notice is shortened. A server that sends a longer message during the login is broken. */
const longestControl = 16 * 1024 * 1024;
/** Up to this length, other messages are passed on whole, too: if the server is lost, no error can follow a part of one. */
const longestHeld = 32 * 1024;

export class Frames {
  readonly #connection: Connection;
  #passing = 0;
  #passOn = false;
  #report: LongReport | undefined;
  #carry: Buffer = emptyBuffer;
  #carryLength = 0;
  #paused = false;
  /** The login's ReadyForQuery doesn't count. */
  #request = -1;
  #bytes = 0;
  #ends = 0;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  get received(): Progress {
    return { request: this.#request >>> 0, bytes: this.#bytes, ends: this.#ends };
  }

  /** Forgets the beginning of a message that the client has had nothing of. */
  dropIncomplete(): void {
    this.#carryLength = 0;
    this.#report = undefined;
  }

  data(bytes: Buffer, start: number, end: number): void {
    this.#bytes = (this.#bytes + end - start) | 0;
    let at = this.#pass(bytes, start, end);
    if (this.#carryLength > 0 && at < end) {
      at = this.#finishCarry(bytes, at, end);
    }
    if (at < end && this.#connection.phase !== "closed") {
      at = this.#scan(bytes, at, end, 0);
    }
    if (at < end && this.#connection.phase !== "closed") {
      this.#keep(bytes, at, end);
    }
  }

  /** The client has the beginning of a message, but not its end. */
  get inMessage(): boolean {
    return this.#passing > 0 && this.#passOn;
  }

  /** The client takes its answers too slowly. */
  pause(): void {
    if (this.#paused) {
      return;
    }
    this.#paused = true;
    this.#connection.link.pause();
  }

  resume(): void {
    if (!this.#paused) {
      return;
    }
    this.#paused = false;
    this.#connection.link.resume();
  }

  /** Passes on the part of a streamed message that is here, and returns where it ends. */
  #pass(bytes: Buffer, start: number, end: number): number {
    if (this.#report !== undefined) {
      return this.#shorten(this.#report, bytes, start, end);
    }
    if (this.#passing === 0) {
      return start;
    }
    const stop = Math.min(end, start + this.#passing);
    if (this.#passOn) {
      this.#connection.answers.forward(bytes, start, stop);
    }
    this.#passing -= stop - start;
    return stop;
  }

  #shorten(report: LongReport, bytes: Buffer, start: number, end: number): number {
    const stop = report.add(bytes, start, end);
    const { shortened } = report;
    if (shortened !== undefined) {
      this.#report = undefined;
      this.#scan(shortened, 0, shortened.length, end - stop);
    }
    return stop;
  }

  /** The message is never kept as a whole. */
  #isTooLong(type: number, length: number): boolean {
    const isReport = type === be.error || type === be.notice;
    return length > longestControl && (isReport || this.#connection.phase === "login");
  }

  #keep(bytes: Buffer, start: number, end: number): void {
    const length = this.#carryLength + end - start;
    if (this.#carry.length < length) {
      const larger = Buffer.allocUnsafeSlow(Math.max(64, length * 2));
      larger.set(this.#carry.subarray(0, this.#carryLength));
      this.#carry = larger;
    }
    this.#carry.set(bytes.subarray(start, end), this.#carryLength);
    this.#carryLength = length;
  }

  /** Completes the message whose beginning has been kept; gives where its end is in `bytes`. */
  #finishCarry(bytes: Buffer, start: number, end: number): number {
    let at = start;
    if (this.#carryLength < 5) {
      const stop = Math.min(end, at + 5 - this.#carryLength);
      this.#keep(bytes, at, stop);
      at = stop;
      if (this.#carryLength < 5) {
        return end;
      }
    }
    const total = int32(this.#carry, 1) + 1;
    const needsAll =
      total <= longestHeld ||
      whole[this.#carry[0] as number] === 1 ||
      this.#connection.ledger.head === owed.internal ||
      this.#connection.phase === "login";
    if (needsAll && total > this.#carryLength && !this.#isTooLong(this.#carry[0] as number, total - 1)) {
      const stop = Math.min(end, at + total - this.#carryLength);
      this.#keep(bytes, at, stop);
      at = stop;
      if (this.#carryLength < total) {
        return end;
      }
    }
    const carry = this.#carry;
    const length = this.#carryLength;
    this.#carryLength = 0;
    this.#scan(carry, 0, length, end - at);
    if (this.#carry.length > 65_536) {
      this.#carry = emptyBuffer;
    }
    return at < end ? this.#pass(bytes, at, end) : at;
  }

  /** Rows are in [start, end). Returns from where on the client gets what there is: they may be more than it may have. */
  #rowsCame(bytes: Buffer, run: number, start: number, end: number, rows: number): number {
    const { answers } = this.#connection;
    answers.count();
    answers.result.grows(rows, end - start);
    if (this.#connection.passesRows()) {
      return run;
    }
    answers.forward(bytes, run, start);
    return end;
  }

  /** `after`: the bytes that have been received after this message. */
  #count(type: number, after: number): void {
    if (type === be.readyForQuery) {
      this.#request = (this.#request + 1) | 0;
      this.#bytes = after;
      this.#ends = 0;
    } else if (type === be.commandComplete || type === be.portalSuspended) {
      this.#ends = (this.#ends + 1) & 0xffff;
    }
  }

  /**
   * Handles all messages in [start, end); gives where the first incomplete one starts that must be complete. `beyond`:
   * the bytes that have been received after these.
   */
  #scan(bytes: Buffer, start: number, end: number, beyond: number): number {
    const connection = this.#connection;
    const { ledger, answers } = connection;
    let at = start;
    let run = start;
    let rows = 0;
    let rowsAt = start;
    while (end - at >= 5) {
      const type = bytes[at] as number;
      const length = int32(bytes, at + 1);
      if (length < 4 || length > maxMessageBytes) {
        connection.broken(`message of length ${length}`);
        return end;
      }
      const next = at + length + 1;
      if (ledger.headIsMade) {
        answers.forward(bytes, run, at);
        run = at;
        connection.sendMade();
      }
      if (next > end && next - at <= longestHeld) {
        break;
      }
      const internal = ledger.head === owed.internal;
      if ((type === be.dataRow || type === be.copyData) && !internal) {
        if (rows++ === 0) {
          rowsAt = at;
        }
        if (next <= end) {
          at = next;
          continue;
        }
        run = this.#rowsCame(bytes, run, rowsAt, next, rows);
        if (run < end) {
          answers.forward(bytes, run, end);
        }
        this.#passing = next - end;
        this.#passOn = run < end;
        return end;
      }
      if (rows > 0) {
        run = this.#rowsCame(bytes, run, rowsAt, at, rows);
        rows = 0;
      }
      if (next > end && (internal || whole[type] === 1 || connection.phase === "login")) {
        if (!this.#isTooLong(type, length)) {
          break;
        }
        if (connection.phase === "login") {
          connection.broken(`control message of length ${length}`);
          return end;
        }
        answers.forward(bytes, run, at);
        this.#report = new LongReport(type, length - 4);
        return this.#report.add(bytes, at + 5, end);
      }
      const upTo = Math.min(next, end);
      this.#count(type, end - next + beyond);
      if (connection.phase === "login") {
        run = next; // nothing of a login is for a client, not even for one that gets the server at its end
        connection.loginMessage(bytes, at, next);
      } else if (type === be.readyForQuery) {
        connection.ready(bytes, run, at, next);
        run = next;
      } else {
        const passOn = internal
          ? connection.internalMessage(type, bytes, at, next)
          : handleMessage(connection, type, bytes, at, next);
        if (!passOn) {
          answers.forward(bytes, run, at);
          run = upTo;
          answers.sendInstead();
        }
        if (answers.wakes && next <= end) {
          answers.forward(bytes, run, next);
          run = next;
          answers.wake();
        }
        if (ledger.headIsMade) {
          answers.forward(bytes, run, upTo);
          run = upTo;
          connection.sendMade();
        }
        if (next > end) {
          answers.forward(bytes, run, end);
          this.#passing = next - end;
          this.#passOn = passOn;
          return end;
        }
      }
      if (connection.phase === "closed") {
        return end;
      }
      at = next;
    }
    if (rows > 0) {
      run = this.#rowsCame(bytes, run, rowsAt, at, rows);
    }
    answers.forward(bytes, run, at);
    return at;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.add(this.#carry.length);
  }
}

const emptyBuffer: Buffer = Buffer.alloc(0);
