/** The statements that write the net effect of changes into a table: one for each kind, over arrays of text. Pure. */
import pg from "pg";
import { asStored, converted } from "./conversion.ts";
import type { Row, Value } from "./pgoutput.ts";
import { type Column, carried, nameList, type Table } from "./tables.ts";

export type Statement = { readonly text: string; readonly values: Buffer[] };

const textType = 25;
/** Types whose values are equal if their texts are: bool, integers, strings, floats, dates and times, numeric, uuid. */
const comparable = new Set([16, 20, 21, 23, 25, 700, 701, 1042, 1043, 1082, 1083, 1114, 1184, 1700, 2950]);

/** In binary form, so nothing is escaped. */
function textArray(values: readonly Value[]): Buffer {
  const bytes = Buffer.allocUnsafe(values.reduce((size, value) => size + 4 + (value?.length ?? 0), 20));
  let at = [1, 1, textType, values.length, 1].reduce((at, word) => bytes.writeInt32BE(word, at), 0);
  for (const value of values) {
    at = bytes.writeInt32BE(value?.length ?? -1, at);
    at += typeof value === "string" ? bytes.write(value, at, "latin1") : (value?.copy(bytes, at) ?? 0);
  }
  return bytes;
}

/** A statement's parameters, as the columns of the relation "u". */
export class Given<Item> {
  readonly #items: readonly Item[];
  readonly #values: Buffer[] = [];

  constructor(items: readonly Item[]) {
    this.#items = items;
  }

  column(read: (item: Item) => Value, type = "text"): string {
    return `u.c${this.#values.push(textArray(this.#items.map(read)))}::${type}`;
  }

  /** For a join with a key. The planner takes them for few, or it would read the whole table for each statement. */
  lookUp(write: (given: string) => string): Statement {
    return this.statement(write, (array) => `(select ${array})`);
  }

  /** `write` gets the relation. Its columns must have been named before. */
  statement(write: (given: string) => string, show = (array: string) => array): Statement {
    const columns = this.#values.map((_, at) => `unnest(${show(`$${at + 1}::text[]`)}) as c${at + 1}`);
    const rows = columns.length > 0 ? columns.join(", ") : `from generate_series(1, ${this.#items.length})`;
    return { text: write(`(select ${rows}) u`), values: this.#values };
  }
}

type Update = { readonly old: Row; readonly row: Row };

const stored = ({ name }: { readonly name: string }): string => `t.${pg.escapeIdentifier(name)}`;
const listOf = (columns: readonly Column[]): string => (columns.length > 0 ? `(${nameList(columns)})` : "");

export class Statements {
  readonly #table: Table;
  /** The target's columns, at their places in a row. A change from before a change of definitions may lack some. */
  readonly #sent: readonly (Column & { readonly at: number })[];

  constructor(table: Table, sentNames: readonly string[]) {
    this.#table = table;
    this.#sent = table.target.columns
      .map((column) => ({ ...column, at: sentNames.indexOf(column.name) }))
      .filter(({ at }) => at >= 0);
  }

  #isKey({ name }: Column): boolean {
    return this.#table.source.key.some((column) => column.name === name);
  }

  /** To be stored in that column. */
  #value<Item>(given: Given<Item>, { name, type }: Column, read: (item: Item) => Value): string {
    const { source, target, conversions } = this.#table;
    const conversion = conversions?.get(name);
    return conversion === undefined
      ? `${carried(target, name, given.column(read))}::${type}`
      : converted(name, conversion, carried(source, name, given.column(read)));
  }

  /** To be found in that column. */
  #oldValue<Item>(given: Given<Item>, column: Column, read: (item: Item) => Value): string {
    const [conversion, value] = [this.#table.conversions?.get(column.name), this.#value(given, column, read)];
    return conversion === undefined ? value : asStored(conversion, value);
  }

  #sameKey<Item>(given: Given<Item>, oldOf: (item: Item) => Row): string {
    const { source, conversions } = this.#table;
    return source.key
      .flatMap(({ name, equals, cast }) => {
        const both = conversions?.has(name) === true ? "" : cast;
        return this.#sent
          .filter((column) => column.name === name)
          .map(
            (column) =>
              `${stored(column)}${both} ${equals} ${this.#oldValue(given, column, (item) => oldOf(item)[column.at])}${both}`,
          );
      })
      .join(" and ");
  }

  #newValue(given: Given<Update>, updates: readonly Update[], column: Column): string {
    const at = this.#sent.find(({ name }) => name === column.name)?.at ?? -1;
    if (updates.every(({ row }) => row[at] === undefined)) {
      return stored(column);
    }
    const value = this.#value(given, column, ({ row }) => row[at]);
    return updates.some(({ row }) => row[at] === undefined)
      ? `case when ${given.column(({ row }) => (row[at] === undefined ? "" : null))} is null then ${value} else ${stored(column)} end`
      : value;
  }

  /** The place in a row of the column of the table's filter. */
  get filtered(): number {
    return this.#sent.find(({ name }) => name === this.#table.filter?.column)?.at ?? -1;
  }

  /** `admits`: makes a condition of that column's value. */
  insert(rows: readonly Row[], admits?: (value: string) => string): Statement {
    const given = new Given(rows);
    const values = this.#sent.map((column) => this.#value(given, column, (row) => row[column.at]));
    const where = admits?.(values[this.#sent.findIndex(({ at }) => at === this.filtered)] as string);
    const write = (u: string): string =>
      `insert into ${this.#table.target.name} ${listOf(this.#sent)} overriding system value select ${values} from ${u}`;
    return where === undefined ? given.statement(write) : given.lookUp((u) => `${write(u)} where ${where}`);
  }

  delete(rows: readonly Row[]): Statement {
    const { source, target, conversions } = this.#table;
    const given = new Given(rows);
    if (source.key.length > 0) {
      const same = this.#sameKey(given, (row) => row);
      return given.lookUp((u) => `delete from only ${target.name} t using ${u} where ${same}`);
    }
    // As text, because not every type has an equality. Of equal rows, as many go as were named.
    const values = this.#sent.map((column) => this.#oldValue(given, column, (row) => row[column.at]));
    // Only rows that agree in these columns are turned into text. An index on one of them spares the scan.
    const sieve = this.#sent.filter(
      ({ name, typeId, at }) =>
        comparable.has(typeId) && !conversions?.has(name) && rows.every((row) => row[at] !== null),
    );
    const sieved = sieve.map((column) => values[this.#sent.indexOf(column)]);
    const mayBe = (u: string): string =>
      sieve.length === 0 ? "" : `where (${sieve.map(stored)}) in (select ${sieved} from ${u}) offset 0`;
    return given.statement(
      (u) => `delete from only ${target.name} where ctid = any (array(
        select place from (
          select t.ctid as place, g.times, row_number() over (partition by g.whole) as n
          from (select ${["t.ctid", ...this.#sent.map(stored)]} from only ${target.name} t ${mayBe(u)}) t
          join (select row(${values})::text collate "C" as whole, count(*) as times from ${u} group by 1) g
            on row(${this.#sent.map(stored)})::text collate "C" = g.whole) found
        where n <= times))`,
    );
  }

  /** Undefined if UPDATE can't do it. The keys must be unchanged. */
  update(updates: readonly Update[]): Statement | undefined {
    const changed = this.#sent.filter((column) => !this.#isKey(column));
    if (changed.length === 0 || changed.some(({ isAlwaysIdentity }) => isAlwaysIdentity)) {
      return undefined;
    }
    const given = new Given(updates);
    const sets = changed.map(
      (column) => `${pg.escapeIdentifier(column.name)} = ${this.#newValue(given, updates, column)}`,
    );
    const same = this.#sameKey(given, ({ old }) => old);
    return given.lookUp(
      (u) => `update only ${this.#table.target.name} t set ${sets} from ${u} where ${same}`,
    );
  }

  /** Deletes all old rows before it inserts the first new one. So rows can exchange their keys, or other unique values. */
  replace(updates: readonly Update[]): Statement {
    const { name, columns } = this.#table.target;
    const given = new Given(updates);
    const values = columns.map((column) => this.#newValue(given, updates, column));
    const same = this.#sameKey(given, ({ old }) => old);
    return given.lookUp(
      (
        u,
      ) => `with gone ${listOf(columns)} as (delete from only ${name} t using ${u} where ${same} returning ${values})
        insert into ${name} ${listOf(columns)} overriding system value
        select * from gone where (select count(*) from gone) > 0`,
    );
  }

  /** Whether an UPDATE can fail only because of the order in which it meets its rows. */
  get mayClash(): boolean {
    const { source, target } = this.#table;
    return target.uniques.some((columns) => !source.key.every(({ name }) => columns.includes(name)));
  }
}
