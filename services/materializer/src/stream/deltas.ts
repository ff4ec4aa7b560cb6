/** Takes the changes of one table for a lane that derives its target: new rows count once, and old rows minus once. Pure. */
import pg from "pg";
import type { Bound } from "./bound.ts";
import { type Derivation, timesColumn } from "./derivation.ts";
import { type Change, identityOf, type Relation, type Row } from "./pgoutput.ts";
import { identifying, laneTest } from "./receiver.ts";
import { Given, type Statement } from "./statements.ts";
import { carried, type Table } from "./tables.ts";

export class Deltas {
  readonly table: Table;
  readonly #derivation: Derivation;
  /** The places of the columns that are read. */
  readonly #read: readonly number[];
  readonly #has: (row: Row) => boolean;
  readonly #rows = new Map<string, { readonly values: Row; times: number }>();

  constructor(table: Table, derivation: Derivation, relation: Relation, bound?: Bound) {
    this.table = table;
    this.#derivation = derivation;
    this.#read = derivation.reads.map(({ name }) => identifying(table, relation, name));
    this.#has = laneTest(table, relation, bound);
  }

  #count(row: Row, times: number): void {
    if (this.#has(row)) {
      const values = this.#read.map((at) => row[at]);
      const key = values.map(identityOf).join("\0");
      this.#rows.set(key, { values, times: times + (this.#rows.get(key)?.times ?? 0) });
    }
  }

  take(change: Change): void {
    const old = change.kind === "insert" ? undefined : change.old;
    if (old !== undefined) {
      this.#count(old, -1);
    }
    if (change.kind !== "delete") {
      this.#count(
        change.row.map((value, at) => (value === undefined ? old?.[at] : value)),
        1,
      );
    }
  }

  /** Gathers the changes since the last call. Undefined: they cancel each other, in the columns that are read. */
  net(): Statement | undefined {
    const rows = [...this.#rows.values()].filter(({ times }) => times !== 0);
    this.#rows.clear();
    if (rows.length === 0) {
      return undefined;
    }
    const given = new Given(rows);
    const columns = [
      ...this.#derivation.reads.map(({ name, type }, at) => {
        const text = given.column(({ values }) => values[at]);
        return `${carried(this.table.source, name, text)}::${type} as ${pg.escapeIdentifier(name)}`;
      }),
      `${given.column(({ times }) => String(times), "int8")} as ${timesColumn}`,
    ];
    return given.statement((u) => this.#derivation.gather(`(select ${columns} from ${u})`));
  }
}
