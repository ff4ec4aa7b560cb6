/**
 * The ids that may be on other rows in the sharded copy. Its sequences are ordered during a replay, so it draws the same
 * ids as one server, unless a statement draws several or is started again.
 */

/** What one statement has drawn from a sequence, over all copies. */
export type SequenceStep = { readonly sequence: string; readonly first: bigint; readonly last: bigint };

const maxRangesOfSequence = 200;

export class DrawnIds {
  readonly #columns: ReadonlySet<string>;
  /** From the lowest to the highest value. */
  readonly #ranges = new Map<string, [bigint, bigint][]>();

  /** `columns`: the names of the columns that draw from a sequence, or refer to one that does. */
  constructor(columns: Iterable<string>) {
    this.#columns = new Set(columns);
  }

  add({ sequence, first, last }: SequenceStep): void {
    const ranges = this.#ranges.get(sequence) ?? [];
    ranges.push(first < last ? [first, last] : [last, first]);
    if (ranges.length > maxRangesOfSequence) {
      const bounds = ranges.splice(0, 2).flat();
      ranges.unshift([
        bounds.reduce((one, other) => (one < other ? one : other)),
        bounds.reduce((one, other) => (one > other ? one : other)),
      ]);
    }
    this.#ranges.set(sequence, ranges);
  }

  /** `name`: of the column or JSON field. Other numbers, such as amounts, must not pass for ids. */
  has(name: string, value: bigint): boolean {
    return (
      (this.#columns.has(name) || /(^|_)id$|Id$|^(next|curr|last)val$/.test(name)) &&
      [...this.#ranges.values()].some((ranges) => ranges.some(([low, high]) => low <= value && value <= high))
    );
  }
}
