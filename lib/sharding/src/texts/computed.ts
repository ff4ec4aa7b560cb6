/** The texts for an INSERT whose plan is "computed". Values travel between shards as text, with the name of their type. */
import type { InsertStmt, Node, RangeVar } from "libpg-query";
import { type KeyHash, nullKeyHash } from "../key-hash.ts";
import { isTimeType } from "../key-times.ts";
import { hashOfText, type Parameter } from "../key-values.ts";
import { placingColumn, type Relation, type ShardName, shardOf, type TableColumn } from "../map.ts";
import { parentType } from "../parents.ts";
import type { Setting } from "../planner/needs.ts";
import { as, isStar, walk } from "../planner/tree.ts";
import { insertedTable } from "../planner/views.ts";
import { isDefault, rowsOf } from "../planner/writes.ts";
import { keyIn, type SoleKey, withKey } from "../sole-key.ts";
import type { Deal, Piece } from "./deal.ts";
import { defaultSql, layoutOf, rowStarts, sqlTypes } from "./insert.ts";
import { runsSql, sharesOf } from "./runs.ts";
import type { Statement } from "./statements.ts";
import { behind, quotedName, quotedText, type Token, tokensOf } from "./tokens.ts";

export type Values = { readonly type: string; readonly values: readonly (string | null)[] };

/** What each row has in one column. */
export type Cells = { readonly name: string } & (
  | ({ readonly kind: "computed" } & Values)
  /** A string or NULL. It has no type before it meets its column. */
  | { readonly kind: "literal"; readonly sql: string }
  /** Of VALUES. Undefined: DEFAULT. */
  | { readonly kind: "written"; readonly sql: readonly (string | undefined)[] }
);

export type Draw = {
  readonly name: string;
  readonly count: number;
  readonly expression: string;
  /** Of a serial column beside the key. The row's shard could draw it, too. */
  readonly sequence?: string;
};

const textArrayOid = 1009;
const encoder = new TextEncoder();

/** Where ON CONFLICT or RETURNING begins. Both words may also be names. */
function tailOf(tokens: readonly Token[], from: number, insert: InsertStmt): number {
  const outer: number[] = [];
  for (let at = from; at < tokens.length; at = behind(tokens, at)) {
    outer.push(at);
  }
  const word = (at: number): string => tokens[at]?.value ?? "";
  const isClause = (at: number): boolean =>
    insert.onConflictClause === undefined
      ? insert.returningClause !== undefined && word(at) === "returning"
      : word(at) === "on" && word(at + 1) === "conflict";
  // The point of `1.` belongs to its number.
  const isName = (at: number): boolean =>
    word(at - 1) === "as" || (word(at - 1) === "." && !/^\d/.test(word(at - 2)));
  return outer.findLast((at) => isClause(at) && !isName(at)) ?? tokens.length;
}

function literalOf(node: Node | undefined): string | undefined {
  const { isnull, sval } = as(node, "A_Const") ?? {};
  return isnull === true ? "NULL" : sval && quotedText(sval.sval ?? "");
}

const typed = (value: string | null | undefined, type: string): string =>
  `${typeof value === "string" ? quotedText(value) : "NULL"}::${type}`;

const arrayOf = (values: readonly (string | null | undefined)[]): Parameter => {
  const elements = values.map((each) =>
    typeof each === "string" ? `"${each.replace(/["\\]/g, "\\$&")}"` : "NULL",
  );
  return { typeOid: textArrayOid, binary: false, bytes: encoder.encode(`{${elements.join(",")}}`) };
};

/** `isExact`: the session's own settings write values so that they are read back as they were. */
const shown = (sql: string, isExact: boolean): string => (isExact ? sql : `quorate.exact_text(${sql})`);

/** Otherwise each of a thousand runs would carry the values of all. */
function withOwnParameters({ text, parameters: all }: Pick<Piece, "text" | "parameters">) {
  const parameters: Parameter[] = [];
  let [own, from] = ["", 0];
  const numbers = new Map<number, number>();
  for (const { start, end } of tokensOf(text).filter(({ kind }) => kind === "parameter")) {
    const number = Number(text.slice(start + 1, end));
    numbers.set(number, numbers.get(number) ?? parameters.push(all[number - 1] as Parameter));
    own += `${text.slice(from, start)}$${numbers.get(number)}`;
    from = end;
  }
  return { text: own + text.slice(from), parameters };
}

export class ComputedInsert {
  readonly table: Relation;
  /** If the statement names a view, this is the table under it. */
  readonly tableName: RangeVar;
  /** If the table follows: for each of `parentsIn` that was found, a hash that belongs to its shard. */
  readonly parents = new Map<string, KeyHash>();
  readonly #insert: InsertStmt;
  readonly #text: string;
  readonly #tokens: readonly Token[];
  /** Positions of tokens: INSERT, and the first ones behind the table, of the rows, and behind the rows. */
  readonly #at: {
    readonly verb: number;
    readonly table: number;
    readonly rows: number;
    readonly tail: number;
  };

  constructor({ text, node }: Statement, setting: Setting) {
    const insert = as(node, "InsertStmt") ?? {};
    const tokens = tokensOf(text);
    const { into, table, override } = layoutOf(tokens, insert);
    const inserted = insertedTable(insert.relation, setting);
    this.table = inserted.table as Relation;
    this.tableName = inserted.name;
    this.#insert = insert;
    this.#text = text;
    this.#tokens = tokens;
    this.#at = { verb: into - 1, table, rows: override, tail: tailOf(tokens, override, insert) };
  }

  #slice(from: number, to: number): string {
    return from < to ? this.#text.slice(this.#tokens[from]?.start, this.#tokens[to - 1]?.end) : "";
  }

  get #names(): string[] {
    const listed = this.#insert.cols?.map((node) => as(node, "ResTarget")?.name ?? "");
    return listed ?? this.table.columns.map(({ name }) => name);
  }

  /** A key travels in the type that is hashed, and so does the id of a parent. */
  #keyType(name: string | undefined): string | undefined {
    const { table } = this;
    if (table.kind !== "sharded" || placingColumn(table) !== name) {
      return undefined;
    }
    return sqlTypes[table.follows === undefined ? table.group.type : parentType(table)].name;
  }

  /** The values of the placing column, each once. `cells` must have them. */
  parentsIn(cells: readonly Cells[]): string[] {
    const key = cells.find(({ name }) => this.#keyType(name) !== undefined);
    return [...new Set(key?.kind === "computed" ? key.values : [])].filter((value) => value !== null);
  }

  /** The columns of VALUES, and how many rows it has. */
  written(): { readonly count: number; readonly cells: (Cells & { readonly kind: "written" })[] } {
    const tokens = this.#tokens;
    const starts = this.#insert.selectStmt === undefined ? [] : rowStarts(tokens, this.#at.rows);
    const rows = starts.map((start) => {
      const row: (string | undefined)[] = [];
      for (let [from, at] = [start + 1, start + 1]; tokens[from - 1]?.value !== ")";) {
        if (tokens[at]?.value === "," || tokens[at]?.value === ")") {
          row.push(this.#slice(from, at));
          from = ++at;
        } else {
          at = behind(tokens, at);
        }
      }
      return row;
    });
    const nodes = rowsOf(this.#insert) ?? [];
    const cells = this.#names.slice(0, rows[0]?.length ?? 0).map((name, at) => ({
      kind: "written" as const,
      name,
      sql: rows.map((row, number) => (isDefault(nodes[number]?.[at]) ? undefined : row[at])),
    }));
    return { count: nodes.length, cells };
  }

  /** For the form "values": a query for the keys that are written, in their order. */
  keysQuery(cells: readonly Cells[], isIso = true): string | undefined {
    const isExact = isIso || this.table.kind !== "sharded" || !isTimeType(this.table.group.type);
    const key = cells.find(({ name }) => this.#keyType(name) !== undefined);
    const given = key?.kind === "written" ? key.sql.filter((sql) => sql !== undefined) : [];
    const rows = given.map((sql) => `(${shown(`(${sql})::${this.#keyType(key?.name)}`, isExact)})`);
    return rows.length === 0 ? undefined : `VALUES ${rows.join(", ")}`;
  }

  /** Whether what `keysQuery` gave can be routed. Only DateStyle can prevent that. */
  canRead(keys: readonly (string | null)[]): boolean {
    const { table } = this;
    return (
      table.kind !== "sharded" ||
      table.follows !== undefined ||
      keys.every((key) => key === null || hashOfText(table.group.type, key) !== undefined)
    );
  }

  /** For the form "query": its text, its expressions as far as they are known, and the columns that it fills. */
  get #source(): { sql: string; nodes: (Node | undefined)[]; names: string[] } {
    const [row] = rowsOf(this.#insert) ?? [];
    if (row === undefined) {
      const targets = as(this.#insert.selectStmt, "SelectStmt")?.targetList ?? [];
      const nodes = targets.map((node) => as(node, "ResTarget")?.val);
      return { sql: this.#slice(this.#at.rows, this.#at.tail), nodes, names: this.#names };
    }
    const given = this.written().cells.filter(({ sql }) => sql[0] !== undefined);
    return {
      sql: `SELECT ${given.map(({ sql }) => sql[0]).join(", ")}`,
      nodes: row.filter((node) => !isDefault(node)),
      names: given.map(({ name }) => name),
    };
  }

  /** `width`: how many columns it has. Without that it can only be described. */
  query(width?: number, isExact = true): string {
    const { sql, names } = this.#source;
    const aliases = Array.from({ length: width ?? 0 }, (_, at) => `c${at}`);
    const list = aliases.map((alias, at) =>
      shown([alias, this.#keyType(names[at]) ?? []].flat().join("::"), isExact),
    );
    const prefix = this.#slice(0, this.#at.verb);
    return list.length === 0
      ? `${prefix} SELECT * FROM (${sql}) source`
      : `${prefix} SELECT ${list.join(", ")} FROM (${sql}) source (${aliases.join(", ")})`;
  }

  /** `types`: of the query's columns, as it was described. */
  cellsOf(types: readonly string[], rows: readonly (readonly (string | null)[])[]): Cells[] {
    const { nodes, names } = this.#source;
    const [first, last] = [nodes.findIndex(isStar), nodes.findLastIndex(isStar)];
    return types.map((type, at) => {
      const name = names[at] ?? "";
      const fromEnd = at + nodes.length - types.length;
      const sql = literalOf(
        first < 0 || at < first ? nodes[at] : fromEnd > last ? nodes[fromEnd] : undefined,
      );
      return sql === undefined || this.#keyType(name) !== undefined
        ? {
            kind: "computed",
            name,
            type: this.#keyType(name) ?? type,
            values: rows.map((row) => row[at] ?? null),
          }
        : { kind: "literal", name, sql };
    });
  }

  /**
   * The defaults that home must compute, and the serial columns beside the key. Undefined: the map lacks one of them.
   */
  draws(cells: readonly Cells[], rows: number): Draw[] | undefined {
    const isDrawn = (column: TableColumn): boolean =>
      this.table.kind === "reference"
        ? column.default === "volatile"
        : this.table.kind === "sharded" &&
          (column.sequence !== undefined ||
            (column.name === placingColumn(this.table) && column.default !== undefined));
    const draws: Draw[] = [];
    for (const column of this.table.columns.filter(isDrawn)) {
      const { name } = column;
      const own = cells.find((each) => each.name === name);
      const count =
        own === undefined ? rows : own.kind === "written" ? own.sql.filter((sql) => !sql).length : 0;
      const [sql, type] = [defaultSql(column), this.#keyType(name)];
      if (count > 0 && sql === undefined) {
        return undefined;
      }
      if (count > 0) {
        const sequence = this.table.kind === "sharded" && type === undefined ? column.sequence : undefined;
        const expression = type === undefined ? `(${sql})` : `(${sql})::${type}`;
        draws.push({ name, count, expression, ...(sequence !== undefined && { sequence }) });
      }
    }
    return draws;
  }

  /** Its query has ORDER BY. Clients such as SQLAlchemy then rely on serial values to rise with the rows. */
  get isOrdered(): boolean {
    let found = false;
    walk([this.#insert.selectStmt, this.#insert.withClause], (field) => {
      found ||= field === "sortClause";
      return true;
    });
    return found;
  }

  /** The shard of each row. `cells` must have the keys. */
  placer(cells: readonly Cells[], home: ShardName): (row: number) => ShardName {
    const { table } = this;
    const key = cells.find(({ name }) => this.#keyType(name) !== undefined);
    return (row) => {
      if (table.kind !== "sharded") {
        return table.kind === "single" ? table.place : home;
      }
      // Every shard refuses a row whose parent is missing.
      const value = key?.kind === "computed" ? key.values[row] : undefined;
      if (typeof value !== "string") {
        return shardOf(table.group, nullKeyHash);
      }
      const hash =
        table.follows === undefined ? hashOfText(table.group.type, value) : this.parents.get(value);
      return shardOf(table.group, hash ?? 0);
    };
  }

  /** A reference table has one piece, which is for all shards. Without rows one shard still runs the statement. */
  deal(
    cells: readonly Cells[],
    count: number,
    home: ShardName,
    parameters: readonly Parameter[],
    inRuns = false,
  ): Deal {
    const shardFor = this.placer(cells, home);
    const { shares, order } = sharesOf(
      Array.from({ length: count }, (_, row) => shardFor(row)),
      inRuns,
    );
    const pieces = (count === 0 ? [{ shard: shardFor(0), rows: [] }] : shares).map(({ shard, rows }) => {
      const piece = this.#piece(count === 0 ? this.#withoutDefaults(cells) : cells, rows, parameters);
      return { shard, rows: rows.length, ...(inRuns ? withOwnParameters(piece) : piece) };
    });
    return { pieces, order, key: this.#soleKey(cells), inRuns };
  }

  /** A shard refuses a volatile default of a reference table even if there is no row to compute it for. */
  #withoutDefaults(cells: readonly Cells[]): Cells[] {
    const left = this.table.columns.filter(
      (column) => column.default === "volatile" && !cells.some(({ name }) => name === column.name),
    );
    const nulls = left.map(({ name }): Cells => ({ kind: "literal", name, sql: "NULL" }));
    return [...cells, ...(this.table.kind === "reference" ? nulls : [])];
  }

  /** See runs.ts. */
  get runsSql(): string | undefined {
    return runsSql({ ...this.#insert, relation: this.tableName }, this.table);
  }

  #soleKey(cells: readonly Cells[]): SoleKey {
    const { table } = this;
    if (table.kind !== "sharded" || table.follows !== undefined) {
      return table.kind === "single" ? "place" : undefined;
    }
    const key = cells.find(({ name }) => this.#keyType(name) !== undefined);
    return [...new Set(key?.kind === "computed" ? key.values : [])]
      .flatMap((value) =>
        value === null ? [] : keyIn(table.group, hashOfText(table.group.type, value) ?? 0),
      )
      .reduce(withKey, undefined);
  }

  #piece(cells: readonly Cells[], rows: readonly number[], given: readonly Parameter[]) {
    const { table, tail, verb } = this.#at;
    const names = cells.length === 0 ? "" : `(${cells.map(({ name }) => quotedName(name)).join(", ")})`;
    // PostgreSQL has refused the statement if it gives such a value itself.
    const head = `${this.#slice(verb, table)} ${names} OVERRIDING SYSTEM VALUE`;
    const end = this.#slice(tail, this.#tokens.length);
    if (cells.some(({ kind }) => kind === "written")) {
      const sqlOf = (own: Cells, row: number): string =>
        own.kind === "computed"
          ? typed(own.values[row], own.type)
          : own.kind === "literal"
            ? own.sql
            : (own.sql[row] ?? "DEFAULT");
      const values = rows.map((row) => `(${cells.map((own) => sqlOf(own, row)).join(", ")})`);
      return { text: `${head} VALUES ${values.join(", ")} ${end}`, parameters: given };
    }
    const parameters = this.#tokens.slice(tail).some(({ kind }) => kind === "parameter") ? [...given] : [];
    const [sets, aliases] = [[`pg_catalog.generate_series(1, ${rows.length})`], ["number"]];
    const list = cells.map((own, at) => {
      if (own.kind !== "computed") {
        return own.sql;
      }
      sets.push(`pg_catalog.unnest($${parameters.push(arrayOf(rows.map((row) => own.values[row])))})`);
      aliases.push(`c${at}`);
      return `c${at}::${own.type}`;
    });
    const from = `ROWS FROM (${sets.join(", ")}) source (${aliases.join(", ")})`;
    return { text: `${head} SELECT ${list.join(", ")} FROM ${from} ${end}`, parameters };
  }

  /** The rows with DEFAULT take `drawn`. `keys`: what `keysQuery` gave. */
  filled(
    cells: readonly Cells[],
    drawn: ReadonlyMap<string, Values>,
    keys: readonly (string | null)[],
  ): Cells[] {
    const own = cells.map((each): Cells => {
      if (each.kind !== "written") {
        return each;
      }
      const { name } = each;
      const [values, keyType] = [drawn.get(name), this.#keyType(name)];
      let [draws, given] = [0, 0];
      if (keyType !== undefined) {
        const all = each.sql.map(
          (sql) => (sql === undefined ? values?.values[draws++] : keys[given++]) ?? null,
        );
        return { kind: "computed", name, type: keyType, values: all };
      }
      return {
        ...each,
        sql: each.sql.map((sql) => sql ?? (values && typed(values.values[draws++], values.type))),
      };
    });
    const added = [...drawn].filter(([name]) => !cells.some((each) => each.name === name));
    return [...own, ...added.map(([name, values]): Cells => ({ kind: "computed", name, ...values }))];
  }
}
