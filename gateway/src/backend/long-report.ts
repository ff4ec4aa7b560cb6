/**
 * An error or a notice that is too long to be kept. PostgreSQL quotes bad input in full, so one can have a gigabyte.
 * All of its fields are passed on, but only the beginning of each.
 */
import { message } from "@quorate/wire/build.ts";

const longestField = 1024 * 1024;
const ellipsis = Buffer.from("...");
const terminator = Buffer.alloc(1);

export class LongReport {
  readonly #type: number;
  readonly #parts: Buffer[] = [];
  /** The bytes of the message that are still to come. */
  #left: number;
  /** The bytes that the present field may still take. Negative: its rest is left out. */
  #room = longestField;

  constructor(type: number, bodyLength: number) {
    this.#type = type;
    this.#left = bodyLength;
  }

  /** Takes the message's part of [start, end), and returns where that ends. */
  add(bytes: Buffer, start: number, end: number): number {
    const piece = bytes.subarray(start, Math.min(end, start + this.#left));
    this.#left -= piece.length;
    for (let at = 0; at < piece.length;) {
      const zero = piece.indexOf(0, at);
      this.#addToField(piece.subarray(at, zero < 0 ? piece.length : zero));
      if (zero < 0) {
        break;
      }
      this.#parts.push(terminator);
      this.#room = longestField;
      at = zero + 1;
    }
    return start + piece.length;
  }

  #addToField(text: Buffer): void {
    if (this.#room < 0) {
      return;
    }
    // A few more bytes complete a character of UTF-8.
    let length = Math.min(text.length, this.#room);
    while (length < Math.min(text.length, this.#room + 3) && ((text[length] as number) & 0xc0) === 0x80) {
      length++;
    }
    this.#parts.push(Buffer.from(text.subarray(0, length)));
    this.#room = Math.max(0, this.#room - length);
    if (length < text.length) {
      this.#parts.push(ellipsis);
      this.#room = -1;
    }
  }

  /** Undefined: more of the message is to come. */
  get shortened(): Buffer | undefined {
    return this.#left > 0 ? undefined : message(this.#type, Buffer.concat(this.#parts));
  }
}
