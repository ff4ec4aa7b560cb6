/** Room for the copy of a request. Nearly every request needs some, so small ones are used over and over. */
import { copyShort, longestShort, wordsOf } from "@quorate/wire/buffer.ts";

const spareBytes = 1024;
const maxSpares = 256;
const spares: RequestCopy[] = [];

export class RequestCopy {
  readonly bytes: Buffer;
  readonly size: number;
  readonly #words: DataView;

  private constructor(size: number) {
    this.size = size;
    this.bytes = Buffer.allocUnsafeSlow(size);
    this.#words = wordsOf(this.bytes);
  }

  static take(size: number): RequestCopy {
    return size > spareBytes ? new RequestCopy(size) : (spares.pop() ?? new RequestCopy(spareBytes));
  }

  put(from: Buffer, start: number, end: number, at: number): void {
    if (end - start > longestShort) {
      from.copy(this.bytes, at, start, end);
    } else {
      copyShort(from, start, end, this.#words, at);
    }
  }

  /** It is no longer used. */
  giveBack(): void {
    if (this.size === spareBytes && spares.length < maxSpares) {
      spares.push(this);
    }
  }
}
