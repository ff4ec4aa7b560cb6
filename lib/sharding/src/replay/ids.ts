/**
 * The ids that may be on other rows in the sharded copy. Its sequences are ordered during a replay, so it draws the same
 * ids as one server, unless a statement draws several or is started again.
 */

/** What one statement has drawn from a sequence, over all copies. */
export type SequenceStep = { readonly sequence: string; readonly first: bigint; readonly last: bigint };

/** The name of a column that draws from the sequence, or refers to one that does. */
export type IdColumn = { readonly column: string; readonly sequence: string };

const maxRangesOfSequence = 200;

export class DrawnIds {
  /** By the name of a column. */
  readonly #sequencesOf = new Map<string, Set<string>>();
  /** The sequences whose columns are known. */
  readonly #placed: ReadonlySet<string>;
  /** From the lowest to the highest value. */
  readonly #ranges = new Map<string, [bigint, bigint][]>();

  constructor(columns: readonly IdColumn[]) {
    this.#placed = new Set(columns.map(({ sequence }) => sequence));
    for (const { column, sequence } of columns) {
      this.#sequencesOf.set(column, (this.#sequencesOf.get(column) ?? new Set<string>()).add(sequence));
    }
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

  /** `name`: of the column or JSON field. Other numbers, such as amounts or the ids of tenants, must not pass for ids. */
  has(name: string, value: bigint): boolean {
    const own = this.#sequencesOf.get(name);
    const mayFill = (sequence: string): boolean =>
      own === undefined || own.has(sequence) || !this.#placed.has(sequence);
    return (
      (own !== undefined || /(^|_)id$|Id$|^(next|curr|last)val$/.test(name)) &&
      [...this.#ranges].some(
        ([sequence, ranges]) =>
          mayFill(sequence) && ranges.some(([low, high]) => low <= value && value <= high),
      )
    );
  }
}
