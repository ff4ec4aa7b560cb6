/** Takes the changes of one table for one lane, and keeps those whose rows the target has or should have. Pure. */
import { materializerErrors } from "../error-codes.ts";
import type { Bound } from "./bound.ts";
import { Fold, type NetEffect } from "./fold.ts";
import { type Change, type Relation, type Row, readable } from "./pgoutput.ts";
import { Statements } from "./statements.ts";
import type { Table } from "./tables.ts";

export const lost = ({ source }: Table, what: string): Error =>
  materializerErrors.error("stream_lost", `${source.label} ${what}`);

/** The place of a column whose old value is needed. */
export function identifying(table: Table, { columns }: Relation, name: string): number {
  const at = columns.findIndex((column) => column.name === name && column.identifies);
  if (at < 0) {
    throw lost(table, `has changes without the old value of "${name}": give it REPLICA IDENTITY FULL`);
  }
  return at;
}

/** Whether a row belongs to the lane, and the copy has reached it. */
export function laneTest(table: Table, relation: Relation, bound: Bound | undefined): (row: Row) => boolean {
  const tests: ((row: Row) => boolean)[] = [];
  const { filter } = table;
  if (filter !== undefined) {
    const at = identifying(table, relation, filter.column);
    tests.push((row) =>
      row[at] === null ? filter.takesNull === true : filter.has(readable(row[at] as string | Buffer)),
    );
  }
  const { sourceKey, isOwn } = table;
  if (sourceKey !== undefined && isOwn !== undefined) {
    const at = identifying(table, relation, sourceKey);
    tests.push((row) => isOwn(row[at] === null ? null : readable(row[at] as string | Buffer)));
  }
  if (bound !== undefined) {
    const at = identifying(table, relation, bound.column);
    tests.push((row) => bound.covers(row[at]));
  }
  return (row) => tests.every((test) => test(row));
}

export class Receiver {
  readonly table: Table;
  readonly statements: Statements;
  readonly #relation: Relation;
  readonly #key: readonly number[];
  readonly #has: (row: Row) => boolean;
  #fold: Fold;

  /** `relation`: how the source sends its rows. Its columns may be those before a change of definitions. */
  constructor(table: Table, relation: Relation, bound?: Bound) {
    const names = relation.columns.map(({ name }) => name);
    const { columns, generated, key } = table.source;
    this.table = table;
    this.#relation = relation;
    this.statements = new Statements(table, names);
    this.#key = key.map(({ name }) => identifying(table, relation, name));
    this.#fold = new Fold(this.#key);
    if (key.length === 0) {
      names.forEach((name) => void identifying(table, relation, name));
    }
    const known = columns.filter(({ name }) => names.includes(name)).length;
    if (known < columns.length && known < names.filter((name) => !generated.includes(name)).length) {
      throw lost(table, "has renamed or replaced a column while older changes were waiting");
    }
    this.#has = laneTest(table, relation, bound);
  }

  take(change: Change): void {
    if (change.kind === "update") {
      this.#update(change.old, change.row);
    } else if (change.kind === "insert" && this.#has(change.row)) {
      this.#fold.insert(change.row);
    } else if (change.kind === "delete" && this.#has(change.old)) {
      this.#fold.delete(change.old);
    }
  }

  #update(sentOld: Row | undefined, sent: Row): void {
    const { columns } = this.#relation;
    const row =
      sentOld === undefined
        ? sent
        : sent.map((value, at) => (value === undefined && columns[at]?.identifies ? sentOld[at] : value));
    const old = sentOld ?? row;
    const [had, has] = [this.#has(old), this.#has(row)];
    // While it had a parent, it may have been another lane's.
    const at = this.statements.filtered;
    const losesParent = this.table.filter?.parent !== undefined && row[at] === null && old[at] !== null;
    if (had && has && !losesParent) {
      this.#fold.update(old, row);
      return;
    }
    if (had) {
      this.#fold.delete(old);
    }
    if (has && row.includes(undefined)) {
      throw lost(
        this.table,
        "changed the key of a row, and didn't send its large values: give it REPLICA IDENTITY FULL",
      );
    } else if (has) {
      this.#fold.insert(row);
    }
  }

  /** Of the changes since the last call. */
  net(): NetEffect {
    const net = this.#fold.net();
    this.#fold = new Fold(this.#key);
    return net;
  }
}
