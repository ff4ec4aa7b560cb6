/** A shard counts only the lines that it gets. This says which lines of the file they were. */

/** A shard reports an error at most its buffers later. */
const usualLines = 2 ** 21;

const blockLines = 4096;

/** Lines of the file, as distances from the first. Undefined: they follow each other. */
type Block = { readonly first: number; readonly distances: ArrayLike<number> | undefined };

function blockOf(lines: Float64Array): Block {
  const first = lines[0] as number;
  if (lines.every((line, at) => line === first + at)) {
    return { first, distances: undefined };
  }
  const distances = lines.map((line) => line - first);
  const isNear = (distances.at(-1) as number) < 2 ** 16;
  return { first, distances: isNear ? new Uint16Array(distances) : distances };
}

export class LineNumbers {
  readonly #blocks = new Map<number, Block>();
  /** The lines after the last full block. */
  #latest = new Float64Array(64);
  #count = 0;
  #keptLines = usualLines;

  /** Before the first line is added. That usually takes at most two bytes for a line. */
  keepAll(): void {
    this.#keptLines = Number.POSITIVE_INFINITY;
  }

  get isEmpty(): boolean {
    return this.#count === 0;
  }

  /** The shard gets a row that it counts as `lines` lines. In the file it ends on the line `last`. */
  add(lines: number, last: number): void {
    for (let before = lines - 1; before >= 0; before--) {
      if (this.#count === this.#latest.length && this.#count < blockLines) {
        const larger = new Float64Array(2 * this.#count);
        larger.set(this.#latest);
        this.#latest = larger;
      }
      this.#latest[this.#count++ % blockLines] = Math.max(1, last - before);
      if (this.#count % blockLines === 0) {
        const number = this.#count / blockLines - 1;
        this.#blocks.set(number, blockOf(this.#latest));
        this.#blocks.delete(number - this.#keptLines / blockLines);
      }
    }
  }

  /** "next": the shard was waiting for more. Undefined: it is no longer known. */
  inFile(line: number): number | "next" | undefined {
    if (line > this.#count) {
      return "next";
    }
    if (line <= this.#count - this.#keptLines) {
      return undefined;
    }
    const [block, at] = [this.#blocks.get(Math.floor((line - 1) / blockLines)), (line - 1) % blockLines];
    return block === undefined ? this.#latest[at] : block.first + (block.distances?.[at] ?? at);
  }
}
