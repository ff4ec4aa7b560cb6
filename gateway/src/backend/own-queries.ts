/** The gateway's own queries on a server connection. Their callers get the answers, never the client. */

import { be, int32 } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { readError, type WireError, wireError } from "@quorate/wire/errors.ts";
import type { InternalResult } from "./holder.ts";
import { type MemoryEstimate, maxSessionBytes } from "./memory-estimate.ts";

type Done = (result: InternalResult) => void;

/** A client decides how large some answers are, such as the list of its settings. */
const tooLarge = wireError("ERROR", "53200", "the answer to a query of the gateway is too large");

class OwnQuery {
  readonly #done: Done;
  /** It ends a client's transaction: what the server reports is that one's. */
  readonly endsTransaction: boolean;
  readonly #rows: (string | null)[][] = [];
  #error: WireError | undefined;
  #bytes = 0;

  constructor(done: Done, endsTransaction: boolean) {
    this.#done = done;
    this.endsTransaction = endsTransaction;
  }

  message(type: number, bytes: Buffer, start: number, end: number): void {
    this.#bytes += end - start;
    if (this.#bytes > maxSessionBytes) {
      this.#rows.length = 0;
      this.#error = tooLarge;
    } else if (type === be.dataRow) {
      this.#rows.push(readRow(bytes, start));
    } else if (type === be.functionResult) {
      this.#rows.push([int32(bytes, start + 5) < 0 ? null : bytes.utf8Slice(start + 9, end)]);
    } else if (type === be.error) {
      this.#error = readError(bytes, start, end);
    }
  }

  finish(): void {
    this.#done({ error: this.#error, rows: this.#rows });
  }

  fail(error: WireError): void {
    this.#done({ error, rows: [] });
  }

  estimateMemory(estimate: MemoryEstimate): void {
    for (const row of this.#rows) {
      estimate.add(
        row.reduce((sum, value) => sum + (value?.length ?? 0), 0),
        row.length + 1,
      );
    }
  }
}

export class OwnQueries {
  #asked: OwnQuery[] = [];

  add(done: Done, endsTransaction: boolean): void {
    this.#asked.push(new OwnQuery(done, endsTransaction));
  }

  /** The one that is being answered ends a client's transaction. */
  get endsTransaction(): boolean {
    return this.#asked[0]?.endsTransaction === true;
  }

  /** A part of its answer. */
  message(type: number, bytes: Buffer, start: number, end: number): void {
    this.#asked[0]?.message(type, bytes, start, end);
  }

  /** Its answer is complete. */
  finish(): void {
    this.#asked.shift()?.finish();
  }

  /** Takes out all that won't be answered any more; the caller says when they hear of it. */
  takeAll(): readonly OwnQuery[] {
    const asked = this.#asked;
    this.#asked = [];
    return asked;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    this.#asked[0]?.estimateMemory(estimate);
  }
}
