/** What is sent in a turn: bytes of all links, one behind the other where the addon reads them, and whose they are. */

import { copyShort, longestShort } from "@quorate/wire/buffer.ts";

const outputBytes = 512 * 1024;
const maxRanges = 8192;
/** Makes no view, as `set(subarray)` does; works on any Uint8Array. */
const copy = Buffer.prototype.copy as (
  this: Uint8Array,
  target: Buffer,
  to: number,
  from: number,
  end: number,
) => number;

export class NativeOutput {
  readonly bytes = new ArrayBuffer(outputBytes);
  /** Of each piece: the link's number, its start and its end. */
  readonly ranges = new ArrayBuffer(maxRanges * 12);
  readonly #output = Buffer.from(this.bytes);
  readonly #words = new DataView(this.bytes);
  readonly #ranges = new Int32Array(this.ranges);
  /** Sends so many pieces. */
  readonly #send: (ranges: number) => void;
  #length = 0;
  #count = 0;
  #lastId = -1;

  constructor(send: (ranges: number) => void) {
    this.#send = send;
  }

  add(id: number, bytes: Uint8Array, start: number, end: number): void {
    let at = start;
    while (end - at > outputBytes - this.#length) {
      const part = outputBytes - this.#length;
      this.#put(id, bytes, at, at + part);
      at += part;
      this.flush();
    }
    this.#put(id, bytes, at, end);
  }

  #put(id: number, bytes: Uint8Array, start: number, end: number): void {
    const length = end - start;
    if (length === 0) {
      return;
    }
    const to = this.#length;
    if (length <= longestShort) {
      copyShort(bytes, start, end, this.#words, to);
    } else {
      copy.call(bytes, this.#output, to, start, end);
    }
    this.#length = to + length;
    const ranges = this.#ranges;
    if (id === this.#lastId) {
      ranges[this.#count * 3 - 1] = this.#length;
      return;
    }
    if (this.#count === maxRanges) {
      this.#length = to;
      this.flush();
      this.#put(id, bytes, start, end);
      return;
    }
    const at = this.#count * 3;
    ranges[at] = id;
    ranges[at + 1] = to;
    ranges[at + 2] = this.#length;
    this.#count++;
    this.#lastId = id;
  }

  flush(): void {
    const count = this.take();
    if (count > 0) {
      this.#send(count);
    }
  }

  /** Whoever takes them sends so many pieces, before anything is added. */
  take(): number {
    const count = this.#count;
    this.#count = 0;
    this.#length = 0;
    this.#lastId = -1;
    return count;
  }
}
