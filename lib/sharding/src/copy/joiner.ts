/**
 * COPY TO: the rows of one shard after the other, with one header and one trailer. PostgreSQL sends one message for each
 * row. A header of text or CSV has its own; the binary header is in front of the first row, or of the trailer.
 */
import type { Statement } from "../texts/statements.ts";
import { binaryHeaderBytes, binaryTrailer, type CopyFormat, formatOf } from "./format.ts";

export class CopyJoiner {
  readonly #format: CopyFormat;
  #next: "first header" | "header" | "row" = "first header";

  constructor({ node }: Statement) {
    this.#format = formatOf(node);
  }

  /** What the client gets for one whole CopyData. The result is a part of `body`. */
  row(body: Uint8Array): Uint8Array | undefined {
    const next = this.#next;
    this.#next = "row";
    if (this.#format.kind !== "binary") {
      return next === "header" && this.#format.header ? undefined : body;
    }
    const tupleAt = next === "row" ? 0 : binaryHeaderBytes;
    const end = body[tupleAt] === 0xff ? tupleAt : body.length;
    const start = next === "header" ? tupleAt : 0;
    return start < end ? body.subarray(start, end) : undefined;
  }

  /** After each shard's CopyDone. */
  nextShard(): void {
    this.#next = "header";
  }

  /** The last CopyData, after all shards have succeeded. */
  end(): Uint8Array | undefined {
    return this.#format.kind === "binary" ? binaryTrailer() : undefined;
  }
}
