/**
 * COPY FROM with columns whose defaults home must compute. The values of those that are left out are put in front of
 * each row. The others take the place of the marker that the option DEFAULT names.
 */
import type { TableColumn } from "../map.ts";
import { as } from "../planner/tree.ts";
import type { FilledColumns } from "../plans.ts";
import { type RefusedPlan, refused } from "../refusals.ts";
import { defaultSql } from "../texts/insert.ts";
import type { Statement } from "../texts/statements.ts";
import { quotedName, quotedText, tokensOf } from "../texts/tokens.ts";
import { fieldOf, hasBytes, spansOf } from "./fields.ts";
import { BadCopyData, type CopyFormat, formatOf, linesOf, type Reported, type UnitReader } from "./format.ts";
import { HeldData, tooLong } from "./held.ts";
import { LineReader } from "./lines.ts";
import { type DataError, joined } from "./splitter.ts";
import { TupleReader } from "./tuples.ts";

/** The values of one column, as `CopyFiller.valuesSql` gives them. */
export type Filling = readonly (Uint8Array | null)[];

const encoder = new TextEncoder();

const integers = new Map([
  [2, "int2"],
  [4, "int4"],
]);

const int32 = (value: number): Uint8Array => Uint8Array.of(value >> 24, value >> 16, value >> 8, value);

/** A part of a row that the next value of this column replaces. */
type Gap = { readonly column: number; readonly span: readonly [number, number] };

export class CopyFiller {
  readonly kind = "filler";
  /** The statement with the columns that were left out. */
  readonly text: string;
  /** Those come first. */
  readonly columns: readonly TableColumn[];
  readonly #plan: FilledColumns;
  readonly #format: CopyFormat;
  readonly #null: Uint8Array;
  readonly #default: Uint8Array | undefined;
  readonly #reader: UnitReader;
  #header: Uint8Array | undefined;
  readonly #held = new HeldData();
  #lines = 0;

  constructor({ text, node }: Statement, plan: FilledColumns, reported: Reported) {
    const { end } = tokensOf(text).find(({ value }) => value === "(") ?? {};
    const names = plan.columns.map(({ name }) => `${quotedName(name)}, `).join("");
    this.text = names === "" ? text : text.slice(0, end) + names + text.slice(end);
    this.columns = [...plan.columns, ...plan.marked.map(({ column }) => column)];
    this.#plan = plan;
    this.#format = formatOf(node, reported);
    const { kind, nullText = kind === "csv" ? "" : "\\N", defaultText } = this.#format;
    this.#null = encoder.encode(nullText);
    this.#default = defaultText === undefined ? undefined : encoder.encode(defaultText);
    this.#reader = this.isBinary ? new TupleReader(0) : new LineReader(this.#format, 0, reported);
  }

  get isBinary(): boolean {
    return this.#format.kind === "binary";
  }

  /** It gives the values in hex, as the data has them. `bytes`: the length of the column's type. */
  valuesSql(column: TableColumn, bytes: number, count: number): string {
    const type = column.type === "integer" ? (integers.get(bytes) ?? "int8") : (column.type ?? "text");
    const value = `(${defaultSql(column)})::pg_catalog.${type}`;
    // JSON has times in a form that no setting changes.
    const text = /^(date|time)/.test(type)
      ? `pg_catalog.btrim(pg_catalog.to_json(${value})::pg_catalog.text, '"')`
      : `${value}::pg_catalog.text`;
    const written = this.isBinary
      ? `pg_catalog.${type}${/^(int|text)/.test(type) ? "" : "_"}send(${value})`
      : `pg_catalog.convert_to(${text}, ${quotedText(this.#format.encoding)})`;
    return `SELECT pg_catalog.encode(${written}, 'hex') FROM pg_catalog.generate_series(1, ${count})`;
  }

  /** The rows that are complete with these parts of the data. `last`: no more will come. */
  rowsOf(parts: readonly Uint8Array[], last: boolean): Uint8Array[] | DataError {
    this.#held.add(parts);
    const { bytes } = this.#held;
    const rows: Uint8Array[] = [];
    let start = 0;
    try {
      while (start < bytes.length) {
        const unit = this.#reader.read(bytes, start, last);
        if (unit === undefined) {
          break;
        }
        if (unit.kind === "header") {
          this.#header = bytes.slice(start, unit.end);
        } else if (unit.kind === "row") {
          rows.push(bytes.subarray(start, unit.end));
        }
        this.#lines += linesOf(unit, this.#lines === 0);
        start = unit.end;
      }
    } catch (error) {
      if (!(error instanceof BadCopyData)) {
        throw error;
      }
      return { code: "22P04", message: error.message, line: this.#lines + 1 };
    }
    this.#held.drop(start);
    return this.#held.isTooLong ? { ...tooLong, line: this.#lines + 1 } : rows;
  }

  /** How many values these rows need, for each column. */
  countsFor(rows: readonly Uint8Array[]): number[] {
    const counts = this.columns.map((_, at) => (at < this.#plan.columns.length ? rows.length : 0));
    for (const { column } of rows.flatMap((row) => this.#markersIn(row))) {
      counts[column] = (counts[column] ?? 0) + 1;
    }
    return counts;
  }

  #markersIn(row: Uint8Array): Gap[] {
    const { columns, marked } = this.#plan;
    const marker = this.#default;
    if (marker === undefined || marked.length === 0) {
      return [];
    }
    const spans = spansOf(row, this.#format);
    return marked.flatMap(({ field }, at) => {
      const span = spans[field];
      return span !== undefined && hasBytes(row, span, marker) ? [{ column: columns.length + at, span }] : [];
    });
  }

  /** All data of one COPY with these rows. A refusal: a value can't be told from NULL or DEFAULT. */
  dataOf(rows: readonly Uint8Array[], fillings: readonly Filling[]): Uint8Array | RefusedPlan {
    const { columns } = this.#plan;
    const delimiter = Uint8Array.of(this.#format.delimiter);
    const markers = this.#default === undefined ? [this.#null] : [this.#null, this.#default];
    const used = fillings.map(() => 0);
    const next = (column: number): Uint8Array | null => {
      const at = used[column] ?? 0;
      used[column] = at + 1;
      return fillings[column]?.[at] ?? null;
    };
    const field = (column: number): Uint8Array | undefined => {
      const value = next(column);
      if (value === null) {
        return this.#null;
      }
      // FORCE_NULL reads a field in quotes as NULL, too. A space keeps the value of all types but text.
      const isPadded =
        this.columns[column]?.type !== "text" && hasBytes(value, [0, value.length], this.#null);
      return fieldOf(isPadded ? Uint8Array.of(0x20, ...value) : value, this.#format, markers);
    };
    const parts: (Uint8Array | undefined)[] = [];
    if (this.#header !== undefined) {
      const names = this.isBinary ? [] : columns.map(({ name }) => encoder.encode(name));
      parts.push(...names.flatMap((name) => [fieldOf(name, this.#format, markers), delimiter]), this.#header);
    }
    for (const row of rows) {
      if (this.isBinary) {
        const count = (((row[0] ?? 0) << 8) | (row[1] ?? 0)) + columns.length;
        const own = columns
          .map((_, column) => next(column))
          .flatMap((value) => (value === null ? [int32(-1)] : [int32(value.length), value]));
        parts.push(Uint8Array.of(count >> 8, count), ...own, row.subarray(2));
        continue;
      }
      parts.push(...columns.flatMap((_, column) => [field(column), delimiter]));
      let start = 0;
      for (const { column, span } of this.#markersIn(row)) {
        parts.push(row.subarray(start, span[0]), field(column));
        start = span[1];
      }
      parts.push(row.subarray(start));
    }
    return parts.every((part) => part !== undefined)
      ? joined(parts)
      : refused("unsupported", "COPY with a computed value that looks like its NULL or DEFAULT");
  }
}

/** For a statement whose plan is "filled lines". */
export function copyFiller(
  statement: Statement,
  plan: FilledColumns,
  reported: Reported,
): CopyFiller | RefusedPlan {
  const { isUtf8, defaultText = "" } = formatOf(statement.node, reported);
  const filler = new CopyFiller(statement, plan, reported);
  if (filler.columns.some((column) => defaultSql(column) === undefined)) {
    return refused("key_unknown", as(statement.node, "CopyStmt")?.relation?.relname ?? "");
  }
  // PostgreSQL compares the marker after it has converted the data.
  return plan.marked.length > 0 && !isUtf8 && /\P{ASCII}/u.test(defaultText)
    ? refused("unsupported", "COPY with a DEFAULT outside of ASCII in this encoding")
    : filler;
}
