/**
 * A notice goes to the client at once, together with the messages that come before a statement's rows. If the statement
 * then turns out to need a transaction, it can still be repeated, as long as the client doesn't get those messages twice.
 */
import { be, int32 } from "@quorate/wire/codec.ts";

const beforeRows: readonly number[] = [
  be.parseComplete,
  be.bindComplete,
  be.rowDescription,
  be.noData,
  be.notice,
];

const maxEntries = 100_000;

function* split(bytes: Buffer): Generator<Buffer> {
  for (let at = 0; at + 5 <= bytes.length;) {
    const end = at + 1 + Math.max(int32(bytes, at + 1), 4);
    yield bytes.subarray(at, end);
    at = end;
  }
}

/** What a client was sent without a gap, up to its last notice. Marks count as `Client.mark` does. */
export class Prelude {
  readonly #from: number;
  /** For each mark, the types of its messages. */
  readonly #types: number[][] = [];

  constructor(from: number) {
    this.#from = from;
  }

  goesOnAt(mark: number): boolean {
    return mark === this.#from + this.#types.length && this.#types.length < maxEntries;
  }

  add(sent: readonly Buffer[]): void {
    this.#types.push(...sent.map((bytes) => [...split(bytes)].map(([type = 0]) => type)));
  }

  /** The types of the messages between two marks. Undefined: they aren't known, or a result is among them. */
  between(from: number, to: number): number[] | undefined {
    const types = from >= this.#from && this.goesOnAt(to) ? this.#types.slice(from - this.#from).flat() : [0];
    return types.every((type) => beforeRows.includes(type)) ? types : undefined;
  }
}

/** Returns the messages that the client doesn't have yet, and removes the types of the others from `sent`. */
export function withoutSent(bytes: Buffer, sent: number[]): Buffer[] {
  return [...split(bytes)].filter(([type = 0]) => {
    if (type === be.error || type === be.readyForQuery || type === be.commandComplete) {
      sent.length = 0;
    }
    const at = sent.indexOf(type);
    return at < 0 || sent.splice(at, 1).length === 0;
  });
}
