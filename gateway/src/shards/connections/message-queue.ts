/** Gathers pieces of a stream, and gives whole messages. */
import { int32, maxMessageBytes } from "@quorate/wire/codec.ts";

const maxInPieces = 1024 * 1024;

export class MessageQueue {
  #pieces: Buffer[] = [];
  #size = 0;
  /** Of a long message that is coming. Joining its pieces at the end would hold up other clients. */
  #room: Buffer | undefined;

  get size(): number {
    return this.#size;
  }

  get all(): Buffer {
    return Buffer.concat(this.#pieces);
  }

  /** Takes a copy. */
  add(bytes: Uint8Array, start: number, end: number): void {
    const at = this.#room === undefined ? start : this.#fill(this.#room, bytes, start, end);
    if (end > at) {
      this.#pieces.push(Buffer.from(bytes.subarray(at, end)));
      this.#size += end - at;
    }
    const total = this.#room === undefined && this.#size > maxInPieces ? (this.length ?? 0) + 1 : 0;
    if (total > this.#size && total <= maxMessageBytes) {
      const had = this.all;
      this.#room = Buffer.allocUnsafeSlow(total);
      this.#size = 0;
      this.#fill(this.#room, had, 0, had.length);
    }
  }

  /** Returns the offset of the first byte that it has not taken. */
  #fill(room: Buffer, bytes: Uint8Array, start: number, end: number): number {
    const stop = Math.min(end, start + room.length - this.#size);
    room.set(bytes.subarray(start, stop), this.#size);
    this.#size += stop - start;
    this.#pieces = [room.subarray(0, this.#size)];
    this.#room = this.#size < room.length ? room : undefined;
    return stop;
  }

  /** They come before all others. */
  putBack(bytes: Buffer): void {
    this.#room = undefined;
    this.#pieces.unshift(bytes);
    this.#size += bytes.length;
  }

  /** Its beginning: so many bytes or more, if it has them. It must have some. */
  beginning(length: number): Buffer {
    return this.#front(Math.min(length, this.#size));
  }

  /** No more than were looked at. */
  skip(length: number): void {
    this.#room = undefined;
    const rest = (this.#pieces[0] as Buffer).subarray(length);
    if (rest.length === 0) {
      this.#pieces.shift();
    } else {
      this.#pieces[0] = rest;
    }
    this.#size -= length;
  }

  /** The first piece, made at least so long. */
  #front(length: number): Buffer {
    if ((this.#pieces[0] as Buffer).length < length) {
      this.#pieces = [Buffer.concat(this.#pieces)];
    }
    return this.#pieces[0] as Buffer;
  }

  /** Of the next message; 0 if there is none. */
  get type(): number {
    return this.#size === 0 ? 0 : (this.#front(1)[0] as number);
  }

  /** What the next message says of its length, if that has come. */
  get length(): number | undefined {
    return this.#size < 5 ? undefined : int32(this.#front(5), 1);
  }

  peek(): Buffer | undefined {
    const { length } = this;
    return length === undefined || length < 4 || this.#size <= length
      ? undefined
      : this.#front(length + 1).subarray(0, length + 1);
  }

  take(): Buffer | undefined {
    const next = this.peek();
    if (next !== undefined) {
      this.skip(next.length);
    }
    return next;
  }
}
