/** A shard counts only the lines that it gets. This says which lines of the file they were. */

/** A shard reports a line at most its buffers later. A power of two. */
const usualLines = 2 ** 21;

/** It names the lines of its triggers' effects only at the end of the COPY. */
const mostLines = 2 ** 24;

export class LineNumbers {
  /** A ring with the lower 32 bits of the latest numbers. */
  #ring = new Uint32Array(64);
  #count = 0;
  #last = 0;
  #keptLines = usualLines;

  /** Before the first line is added. */
  keepMore(): void {
    this.#keptLines = mostLines;
  }

  get isEmpty(): boolean {
    return this.#count === 0;
  }

  /** The shard gets a row that it counts as `lines` lines. In the file it ends on the line `last`. */
  add(lines: number, last: number): void {
    for (let before = lines - 1; before >= 0; before--) {
      if (this.#count === this.#ring.length && this.#count < this.#keptLines) {
        const larger = new Uint32Array(2 * this.#count);
        larger.set(this.#ring);
        this.#ring = larger;
      }
      this.#ring[this.#count++ % this.#keptLines] = Math.max(1, last - before);
    }
    this.#last = last;
  }

  /** "next": the shard was waiting for more. Undefined: it is no longer known. */
  inFile(line: number): number | "next" | undefined {
    if (line > this.#count) {
      return "next";
    }
    const low = line > this.#count - this.#keptLines ? this.#ring[(line - 1) % this.#keptLines] : undefined;
    return low === undefined ? undefined : this.#last - ((this.#last - low) >>> 0);
  }
}
