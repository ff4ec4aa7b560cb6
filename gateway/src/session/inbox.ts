/** What a client has sent and can't be handled yet. */
import { copyBytes, giveBuffer, takeBuffer } from "@quorate/wire/buffer.ts";
import { nothing } from "./session-host.ts";

/** What follows a long message may come with its last piece. */
const behindBytes = 64 * 1024;

export class Inbox {
  #bytes: Buffer = nothing;
  #length = 0;
  /** The length of its first message, if that must be complete before it can be handled. */
  #needs = 0;

  add(bytes: Buffer, start: number, end: number, needs: number): void {
    const length = this.#length + end - start;
    if (needs > 0) {
      this.#needs = needs;
    }
    if (this.#bytes.length < length) {
      // Not the announced length: a client that sends only the head of a long message gets no memory for the rest.
      const ahead = Math.min(length * 2, Math.max(this.#needs + behindBytes, 1 << 20));
      const larger = takeBuffer(Math.max(length, ahead));
      copyBytes(this.#bytes, 0, this.#length, larger, 0);
      giveBuffer(this.#bytes);
      this.#bytes = larger;
    }
    copyBytes(bytes, start, end, this.#bytes, this.#length);
    this.#length = length;
  }

  get length(): number {
    return this.#length;
  }

  /** A copy of what is kept. */
  get bytes(): Buffer {
    return Buffer.from(this.#bytes.subarray(0, this.#length));
  }

  get complete(): boolean {
    return this.#length >= this.#needs;
  }

  /** Its buffer, with `length` used bytes. The caller must give it back. The inbox is empty then. */
  take(): Buffer {
    const bytes = this.#bytes;
    this.clear();
    return bytes;
  }

  clear(): void {
    this.#bytes = nothing;
    this.#length = 0;
    this.#needs = 0;
  }
}
