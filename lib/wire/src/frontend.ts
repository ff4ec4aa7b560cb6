/**
 * The messages of a client after its login, read where they lie. This is the only code that knows how long they may be
 * and where their fields are. A reader holds offsets and no bytes, so reading allocates and copies nothing.
 */
import { nameIn } from "./buffer.ts";
import { fe, int16, int32, maxMessageBytes, maxSmallMessageBytes, zeroAt } from "./codec.ts";

/** This limits Parse and FunctionCall, which can be handled only when they are complete. */
export const maxWholeMessageBytes = 64 * 1024 * 1024;

/** PostgreSQL finds a statement or a portal by so many bytes of its name, and ignores the others. */
const maxNameBytes = 63;

/** By type, as in PostgreSQL, but for FunctionCall. */
const maxLengths = new Int32Array(256).fill(maxMessageBytes);
for (const type of [
  fe.close,
  fe.describe,
  fe.execute,
  fe.flush,
  fe.sync,
  fe.copyDone,
  fe.copyFail,
  fe.terminate,
]) {
  maxLengths[type] = maxSmallMessageBytes;
}
maxLengths[fe.functionCall] = maxWholeMessageBytes;

/** `length`: as in the header, which counts itself but not the type. */
export const isValidLength = (type: number, length: number): boolean =>
  length >= 4 && length <= (maxLengths[type] as number);

/** V8 compares with these as constants, but would look up each field of an import. */
const { parse, bind, describe, close, execute, sync, flush, copyDone, copyFail, functionCall } = fe;

/** What Describe and Close are about. */
export const target = { statement: 0x53, portal: 0x50 } as const;

/** Where the message that was read last has its fields. Its methods take the bytes that it was read from. */
export type FrontendMessage = Readonly<Omit<FrontendReader, "read" | "readNext">>;

export class FrontendReader {
  /** 0 while the header is incomplete, and so is the length. */
  type = 0;
  length = 0;
  /** Where it begins, and where the next one does. The input stops at `end`, which may be before that. */
  at = 0;
  next = 0;
  end = 0;
  /** What follows its names: the text of Query and Parse, the values of Bind, the limit of Execute. -1: unreadable. */
  rest = -1;
  /** Of Describe and Close: one of `target`, unless the client errs. Their one name counts as both of these. */
  target = 0;
  statementAt = 0;
  statementEnd = 0;
  portalAt = 0;
  portalEnd = 0;

  /** Reads the message at `at`. False: its header is incomplete, or its length is invalid. */
  read(bytes: Buffer, at: number, end: number): boolean {
    const hasHeader = end - at >= 5;
    const type = hasHeader ? (bytes[at] as number) : 0;
    const length = hasHeader ? int32(bytes, at + 1) : 0;
    this.type = type;
    this.length = length;
    this.at = at;
    this.end = end;
    if (!isValidLength(type, length)) {
      this.next = hasHeader ? at : end + 1;
      this.rest = -1;
      return false;
    }
    this.next = at + length + 1;
    this.rest = this.#readNames(bytes, at + 5);
    return true;
  }

  readNext(bytes: Buffer): boolean {
    return this.read(bytes, this.next, this.end);
  }

  /** Query, Bind and CopyData may be of any length, so they are readable from their beginnings. */
  #readNames(bytes: Buffer, body: number): number {
    const { next, end } = this;
    switch (this.type) {
      case parse: {
        const nameEnd = next > end ? -1 : zeroAt(bytes, body, next);
        this.statementAt = body;
        this.statementEnd = nameEnd;
        return nameEnd >= 0 && hasZero(bytes, nameEnd + 1, next) ? nameEnd + 1 : -1;
      }
      case bind: {
        const here = next > end ? end : next;
        const portalEnd = zeroAt(bytes, body, here);
        const nameEnd = portalEnd < 0 ? -1 : zeroAt(bytes, portalEnd + 1, here);
        this.portalAt = body;
        this.portalEnd = portalEnd;
        this.statementAt = portalEnd + 1;
        this.statementEnd = nameEnd;
        return nameEnd < 0 ? -1 : nameEnd + 1;
      }
      case describe:
      case close: {
        const nameEnd = next > end ? -1 : zeroAt(bytes, body + 1, next);
        this.target = nameEnd < 0 ? 0 : (bytes[body] as number);
        this.statementAt = body + 1;
        this.statementEnd = nameEnd;
        this.portalAt = body + 1;
        this.portalEnd = nameEnd;
        return nameEnd < 0 ? -1 : nameEnd + 1;
      }
      case execute: {
        const portalEnd = next > end ? -1 : zeroAt(bytes, body, next);
        this.portalAt = body;
        this.portalEnd = portalEnd;
        return portalEnd < 0 ? -1 : portalEnd + 1;
      }
      case sync:
      case flush:
        return next === body ? body : -1;
      case copyDone:
      case copyFail:
      case functionCall:
        return next > end ? -1 : body;
      default:
        return body;
    }
  }

  /** More of it is still to come. */
  get isPartial(): boolean {
    return this.next > this.end;
  }

  /** True if the message's names and `rest` are known. Otherwise it is partial or malformed. */
  get isReadable(): boolean {
    return this.rest >= 0;
  }

  /** It is of this type, complete and readable. */
  is(type: number): boolean {
    return this.type === type && this.rest >= 0 && this.next <= this.end;
  }

  /** ReadyForQuery follows its answer. */
  get endsRequest(): boolean {
    return this.type === fe.sync || this.type === fe.query || this.type === fe.functionCall;
  }

  /** Names have one character for each byte that counts. */
  statement(bytes: Buffer): string {
    return nameIn(bytes, this.statementAt, Math.min(this.statementEnd, this.statementAt + maxNameBytes));
  }

  portal(bytes: Buffer): string {
    return nameIn(bytes, this.portalAt, Math.min(this.portalEnd, this.portalAt + maxNameBytes));
  }

  get hasUnnamedStatement(): boolean {
    return this.statementEnd === this.statementAt;
  }

  get hasUnnamedPortal(): boolean {
    return this.portalEnd === this.portalAt;
  }

  /** Of a complete Query or Parse: looks for the zero behind the text. -1: there is none. */
  textEnd(bytes: Buffer): number {
    return zeroAt(bytes, this.rest, this.next);
  }

  /** Returns the count and the OIDs of a Parse message, or undefined if some are missing. */
  parameterTypes(bytes: Buffer): Buffer | undefined {
    const start = this.textEnd(bytes) + 1;
    const isComplete = start + 2 <= this.next && start + 2 + 4 * int16(bytes, start) <= this.next;
    return isComplete ? bytes.subarray(start, this.next) : undefined;
  }

  /** Returns the row limit of an Execute message, where 0 means all rows, or undefined if it is missing. */
  maxRows(bytes: Buffer): number | undefined {
    return this.rest + 4 <= this.next ? int32(bytes, this.rest) : undefined;
  }
}

/** Parse ends with a count of zero or with an oid, whose first byte is rarely anything else. So no text is searched. */
const hasZero = (bytes: Buffer, start: number, end: number): boolean =>
  start < end &&
  (bytes[end - 1] === 0 || (end - start >= 4 && bytes[end - 4] === 0) || zeroAt(bytes, start, end) >= 0);

/** The result has a reader of its own, so the caller may keep it across an `await`. */
export function messageAt(bytes: Buffer, at = 0, end = bytes.length): FrontendMessage {
  const reader = new FrontendReader();
  reader.read(bytes, at, end);
  return reader;
}

/** The parameters of Bind, one after the other. */
export class BindReader {
  count = 0;
  formatCount = 0;
  /** The format of the value that was read last. */
  form: "text" | "binary" | "null" = "null";
  valueAt = 0;
  valueEnd = 0;
  #formatsAt = 0;
  #index = 0;
  #end = 0;

  /** [start, end): what follows the names. False: it ends before the first value. */
  begin(bytes: Buffer, start: number, end: number): boolean {
    const formatCount = start + 2 <= end ? int16(bytes, start) : 0;
    const first = start + 4 + 2 * formatCount;
    this.formatCount = formatCount;
    this.count = first <= end ? int16(bytes, first - 2) : 0;
    this.valueEnd = first;
    this.#formatsAt = start + 2;
    this.#index = 0;
    this.#end = end;
    return first <= end;
  }

  /** There is no format, one for all values, or one for each. */
  get formatsFit(): boolean {
    return this.formatCount <= 1 || this.formatCount === this.count;
  }

  /** Reads the next of `count` values. False: it is malformed. */
  readValue(bytes: Buffer): boolean {
    const start = this.valueEnd + 4;
    const length = start <= this.#end ? int32(bytes, start - 4) : -2;
    if (length < -1 || length > this.#end - start) {
      return false;
    }
    this.form = length < 0 ? "null" : this.isBinary(bytes, this.#index) ? "binary" : "text";
    this.valueAt = start;
    this.valueEnd = length < 0 ? start : start + length;
    this.#index++;
    return true;
  }

  isBinary(bytes: Buffer, index: number): boolean {
    const place = this.formatCount > 1 ? index : 0;
    return place < this.formatCount && int16(bytes, this.#formatsAt + 2 * place) === 1;
  }

  /** After the last value: how many formats the result's columns have. -1: some are missing. */
  resultFormatCount(bytes: Buffer): number {
    const count = this.valueEnd + 2 <= this.#end ? int16(bytes, this.valueEnd) : -1;
    return this.valueEnd + 2 + 2 * count <= this.#end ? count : -1;
  }

  resultFormat(bytes: Buffer, index: number): number {
    return int16(bytes, this.valueEnd + 2 + 2 * index);
  }
}
