/** COPY FROM that leaves out columns whose defaults home must compute. Their values are put in front of each row. */
import type { TableColumn } from "../map.ts";
import { as } from "../planner/tree.ts";
import { type RefusedPlan, refused } from "../refusals.ts";
import { defaultSql } from "../texts/insert.ts";
import type { Statement } from "../texts/statements.ts";
import { quotedName, tokensOf } from "../texts/tokens.ts";
import { BadCopyData, type CopyFormat, formatOf, linesOf, type Reported, type UnitReader } from "./format.ts";
import { LineReader } from "./lines.ts";
import { type DataError, joined, longestRowBytes, tooLong } from "./splitter.ts";
import { TupleReader } from "./tuples.ts";

/** Integers or uuids, as text. `bytes`: the length of their type. */
export type Filling = { readonly bytes: number; readonly values: readonly string[] };

const encoder = new TextEncoder();

function binaryField(value: string, bytes: number): Uint8Array {
  const number = bytes === 16 ? BigInt(`0x${value.replaceAll("-", "")}`) : BigInt(value);
  const field = new Uint8Array(4 + bytes).fill(bytes, 3, 4);
  for (let at = 0; at < bytes; at++) {
    field[3 + bytes - at] = Number(BigInt.asUintN(8, number >> BigInt(8 * at)));
  }
  return field;
}

export class CopyFiller {
  readonly kind = "filler";
  /** The statement with these columns. */
  readonly text: string;
  readonly columns: readonly TableColumn[];
  readonly #format: CopyFormat;
  readonly #reader: UnitReader;
  #header: Uint8Array | undefined;
  #rest: Uint8Array = new Uint8Array(0);
  #lines = 0;

  constructor({ text, node }: Statement, columns: readonly TableColumn[], reported: Reported) {
    const { end } = tokensOf(text).find(({ value }) => value === "(") ?? {};
    const names = columns.map(({ name }) => `${quotedName(name)}, `).join("");
    this.text = text.slice(0, end) + names + text.slice(end);
    this.columns = columns;
    this.#format = formatOf(node, reported);
    this.#reader = this.isBinary ? new TupleReader(0) : new LineReader(this.#format, 0, reported);
  }

  get isBinary(): boolean {
    return this.#format.kind === "binary";
  }

  /** The rows that are complete with these parts of the data. `last`: no more will come. */
  rowsOf(parts: readonly Uint8Array[], last: boolean): Uint8Array[] | DataError {
    const bytes = joined([this.#rest, ...parts]);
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
    this.#rest = bytes.slice(start);
    return this.#rest.length > longestRowBytes ? { ...tooLong, line: this.#lines + 1 } : rows;
  }

  /** All data of one COPY with these rows. */
  dataOf(rows: readonly Uint8Array[], fillings: readonly Filling[]): Uint8Array {
    const delimiter = String.fromCharCode(this.#format.delimiter);
    const fields = (values: readonly string[]) =>
      encoder.encode(values.map((each) => each + delimiter).join(""));
    // With a zero in front a number isn't read as NULL.
    const written = (value = "") =>
      value === this.#format.nullText ? value.replace(/^-?(?=\d+$)/, "$&0") : value;
    const parts = this.#header === undefined ? [] : [this.#header];
    if (this.#header !== undefined && !this.isBinary) {
      parts.unshift(fields(this.columns.map(({ name }) => name)));
    }
    for (const [at, row] of rows.entries()) {
      if (this.isBinary) {
        const count = (((row[0] ?? 0) << 8) | (row[1] ?? 0)) + fillings.length;
        const own = fillings.map(({ bytes, values }) => binaryField(values[at] ?? "", bytes));
        parts.push(Uint8Array.of(count >> 8, count), ...own, row.subarray(2));
      } else {
        parts.push(fields(fillings.map(({ values }) => written(values[at]))), row);
      }
    }
    return joined(parts);
  }
}

/** For a statement whose plan is "filled lines". */
export function copyFiller(
  statement: Statement,
  columns: readonly TableColumn[],
  reported: Reported,
): CopyFiller | RefusedPlan {
  const format = formatOf(statement.node);
  if (columns.some((column) => defaultSql(column) === undefined)) {
    return refused("key_unknown", as(statement.node, "CopyStmt")?.relation?.relname ?? "");
  }
  if (/[\w-]/.test(String.fromCharCode(format.delimiter, format.quote))) {
    return refused("unsupported", "COPY with this delimiter or quote");
  }
  return new CopyFiller(statement, columns, reported);
}
