/** How far the copy of a table has come: the changes of rows beyond that bound are left out, because the copy will have them. */
import pg from "pg";
import type { Session } from "../server.ts";
import type { CopyEnd } from "./ledger.ts";
import { identityOf, type Value } from "./pgoutput.ts";
import { lost } from "./receiver.ts";
import { Given } from "./statements.ts";
import { carried, type OrderedColumn, type Table } from "./tables.ts";

const integers = new Set([20, 21, 23]);
const uuid = 2950;

/** The column by which a copy that has begun goes on. Rows in which it is null come last. */
export function chunkColumn(table: Table, { by }: CopyEnd): OrderedColumn {
  const column = table.source.ordered.find(({ name }) => name === by);
  if (column === undefined) {
    throw lost(table, "has lost the index or the replica identity by which it was being copied");
  }
  return column;
}

/** `value` is an expression. Both sides get the exact type, so that nobody's operator fits better. */
export const compared = (
  { type, schema }: OrderedColumn,
  value: string,
  sign: "<=" | ">",
  bound: string,
): string => `(${value}) operator(${schema}.${sign}) ${pg.escapeLiteral(bound)}::${type}`;

export class Bound {
  readonly column: string;
  /** Only the source knows the order, which may be that of a collation. So `learn` must see each value before `covers`. */
  readonly asksSource: boolean;
  readonly #table: Table;
  readonly #ordered: OrderedColumn;
  readonly #upTo: string;
  readonly #highest: bigint | undefined;
  #covered = new Set<unknown>();

  constructor(table: Table, column: OrderedColumn, upTo: string) {
    this.column = column.name;
    this.asksSource = !integers.has(column.typeId) && column.typeId !== uuid;
    this.#table = table;
    this.#ordered = column;
    this.#upTo = upTo;
    this.#highest = integers.has(column.typeId) ? BigInt(upTo) : undefined;
  }

  /** It forgets the values of the last call. */
  async learn(source: Session, values: readonly Value[]): Promise<void> {
    const { name, type, isBuiltIn, collate } = this.#ordered;
    const given = new Given(values);
    const key = carried(
      { strings: this.#table.source.strings, withCasts: isBuiltIn ? [] : [{ name, type }] },
      name,
      given.column((value) => value),
    );
    const isCovered = compared(this.#ordered, `${key}::${type} ${collate}`, "<=", this.#upTo);
    const { text, values: parameters } = given.statement((u) => `select ${isCovered} as covered from ${u}`);
    const { rows } = await source.query(text, parameters);
    this.#covered = new Set(values.filter((_, at) => rows[at].covered).map(identityOf));
  }

  covers(value: Value): boolean {
    if (value === null) {
      return false;
    }
    if (this.asksSource) {
      return this.#covered.has(identityOf(value));
    }
    return this.#highest === undefined
      ? (value as string) <= this.#upTo
      : BigInt(value as string) <= this.#highest;
  }
}
