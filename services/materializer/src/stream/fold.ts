/** Many changes of one table, folded into their net effect. A row that changed a thousand times is written once. Pure. */
import { identityOf, type Row } from "./pgoutput.ts";

/** To be applied in this order. */
export type NetEffect = {
  /** A row of a table without a key may come several times. */
  readonly deleted: readonly Row[];
  readonly updated: readonly { readonly old: Row; readonly row: Row }[];
  readonly inserted: readonly Row[];
  /** An update has changed a key. */
  readonly movesKeys: boolean;
};

/** `old` identifies the row that the target has. Without it, the row is new. */
type Entry = { readonly old: Row | undefined; readonly row: Row };

export class Fold {
  readonly #key: readonly number[];
  readonly #deleted: Row[] = [];
  /** By the present key. Only rows without a key share one. */
  readonly #entries = new Map<string, Entry[]>();

  /** `key`: the places of its columns. If it is empty, `old` is always the whole row. */
  constructor(key: readonly number[]) {
    this.#key = key;
  }

  #keyOf(row: Row): string {
    if (this.#key.length === 0) {
      return row.map(identityOf).join("\0");
    }
    return this.#key.length === 1
      ? identityOf(row[this.#key[0] as number])
      : this.#key.map((at) => identityOf(row[at])).join("\0");
  }

  #put(entry: Entry): void {
    const key = this.#keyOf(entry.row);
    const others = this.#entries.get(key);
    if (others === undefined) {
      this.#entries.set(key, [entry]);
    } else {
      others.push(entry);
    }
  }

  #take(old: Row): Entry | undefined {
    return this.#entries.get(this.#keyOf(old))?.pop();
  }

  insert(row: Row): void {
    this.#put({ old: undefined, row });
  }

  update(old: Row, row: Row): void {
    if (this.#key.length === 0) {
      this.delete(old);
      this.insert(row);
      return;
    }
    const before = this.#take(old);
    this.#put(
      before === undefined
        ? { old, row }
        : { old: before.old, row: row.map((value, at) => (value === undefined ? before.row[at] : value)) },
    );
  }

  delete(old: Row): void {
    const { old: stored } = this.#take(old) ?? { old };
    if (stored !== undefined) {
      this.#deleted.push(stored);
    }
  }

  net(): NetEffect {
    const updated: { old: Row; row: Row }[] = [];
    const inserted: Row[] = [];
    for (const entries of this.#entries.values()) {
      for (const { old, row } of entries) {
        if (old === undefined) {
          inserted.push(row);
        } else {
          updated.push({ old, row });
        }
      }
    }
    const movesKeys = updated.some(({ old, row }) =>
      this.#key.some((at) => identityOf(old[at]) !== identityOf(row[at])),
    );
    return { deleted: this.#deleted, updated, inserted, movesKeys };
  }
}
