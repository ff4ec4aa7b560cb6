/** How far the copy of a table has come: the changes of rows beyond that bound are left out, because the copy will have them. */
import pg from "pg";
import type { Session } from "../server.ts";
import { identityOf, type Value } from "./pgoutput.ts";
import { Given } from "./statements.ts";
import { type Column, carried, type Table } from "./tables.ts";

const integers = new Set([20, 21, 23]);
const uuid = 2950;

/**
 * The column by which a table is copied in chunks. Its index must have the order of PostgreSQL's own operators, and
 * reading a value must run no code of a user.
 */
export function chunkColumn({ source }: Table): (Column & { readonly order: string }) | undefined {
  const [key] = source.key;
  const column = source.columns.find(({ name }) => name === key?.name);
  const isSimple = column !== undefined && (integers.has(column.typeId) || column.typeId === uuid);
  const order = isSimple ? "" : column?.isPortable === true ? key?.order : undefined;
  return column !== undefined && typeof order === "string" ? { ...column, order } : undefined;
}

export class Bound {
  /** Empty if the table has no such column any more. */
  readonly column: string;
  /** Only the source knows the order, which may be that of a collation. So `learn` must see each value before `covers`. */
  readonly asksSource: boolean;
  readonly #table: Table;
  readonly #upTo: string;
  readonly #highest: bigint | undefined;
  #covered = new Set<unknown>();

  constructor(table: Table, upTo: string) {
    const { name = "", typeId = 0 } = chunkColumn(table) ?? {};
    this.column = name;
    this.asksSource = !integers.has(typeId) && typeId !== uuid;
    this.#table = table;
    this.#upTo = upTo;
    this.#highest = integers.has(typeId) ? BigInt(upTo) : undefined;
  }

  /** It forgets the values of the last call. */
  async learn(source: Session, values: readonly Value[]): Promise<void> {
    const { type, order } = chunkColumn(this.#table) ?? {};
    const given = new Given(values);
    const key = carried(
      this.#table.source,
      this.column,
      given.column((value) => value),
    );
    const { text, values: parameters } = given.statement(
      (u) => `select ${key}::${type} ${order} <= ${pg.escapeLiteral(this.#upTo)} as covered from ${u}`,
    );
    const { rows } = await source.query(text, parameters);
    this.#covered = new Set(values.filter((_, at) => rows[at].covered).map(identityOf));
  }

  covers(value: Value): boolean {
    if (this.asksSource) {
      return this.#covered.has(identityOf(value));
    }
    return this.#highest === undefined
      ? (value as string) <= this.#upTo
      : BigInt(value as string) <= this.#highest;
  }
}
