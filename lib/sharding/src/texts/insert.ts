/** INSERT … VALUES, cut into its rows, so that each shard can get its own. */
import type { FuncCall, InsertStmt, Node } from "libpg-query";
import type { KeyType } from "../key-hash.ts";
import type { Group, ShardedTable, TableColumn } from "../map.ts";
import type { Setting } from "../planner/needs.ts";
import { as, itemsOf, namesOf, walk } from "../planner/tree.ts";
import { insertedTable } from "../planner/views.ts";
import { isDefault } from "../planner/writes.ts";
import { type RefusedPlan, refused } from "../refusals.ts";
import { runsSql } from "./runs.ts";
import type { Statement } from "./statements.ts";
import { behind, quotedName, quotedText, type Token, tokensOf } from "./tokens.ts";

/** Text as it was written, the number of a parameter, or the place of the row's drawn key. */
export type Part = string | number | { readonly drawn: true };

export type Insert = {
  readonly kind: "insert";
  readonly group: Group;
  /** It gives `count` rows of one text: the keys of the rows that have none, in their order. */
  readonly draw: { readonly count: number; readonly sql: string } | undefined;
  /** See runs.ts. */
  readonly runsSql?: string | undefined;
  readonly head: readonly Part[];
  /** Empty if PostgreSQL will refuse the statement, but might take its pieces. Then the head is all of it. */
  readonly rows: readonly (readonly Part[])[];
  readonly tail: readonly Part[];
};

export const sqlTypes = {
  integer: { name: "pg_catalog.int8", oid: 20 },
  text: { name: "pg_catalog.text", oid: 25 },
  uuid: { name: "pg_catalog.uuid", oid: 2950 },
  date: { name: "pg_catalog.date", oid: 1082 },
  timestamp: { name: "pg_catalog.timestamp", oid: 1114 },
  timestamptz: { name: "pg_catalog.timestamptz", oid: 1184 },
} as const satisfies Record<KeyType, unknown>;

const drawn = { drawn: true } as const;

/** Positions of tokens. Except for INTO, each is the first one behind what it names, whether the statement has that or not. */
type Layout = {
  readonly into: number;
  readonly table: number;
  readonly columns: number;
  readonly override: number;
};

export function layoutOf(tokens: readonly Token[], { relation, cols, override }: InsertStmt): Layout {
  let at = 0;
  while (at < tokens.length && tokens[at]?.value !== "into") {
    at = behind(tokens, at);
  }
  const into = at;
  do {
    at += 2;
  } while (tokens[at]?.value === ".");
  const table = relation?.alias === undefined ? at : at + 2;
  const columns = cols === undefined ? table : behind(tokens, table);
  return { into, table, columns, override: override === "OVERRIDING_NOT_SET" ? columns : columns + 3 };
}

/** The opening parenthesis of each row. */
export function rowStarts(tokens: readonly Token[], from: number): number[] {
  let at = from;
  while (tokens[at]?.value === "(") {
    at++;
  }
  const starts: number[] = [];
  for (let before = "values"; tokens[at]?.value === before; before = ",") {
    starts.push(at + 1);
    at = behind(tokens, at + 1);
  }
  return starts;
}

/** The tokens from the first up to the second, with all that stands between them. */
function partsOf(text: string, tokens: readonly Token[], from: number, to: number): Part[] {
  const parts: Part[] = [];
  let start = tokens[from]?.start ?? text.length;
  for (const token of tokens.slice(from, to)) {
    if (token.kind === "parameter") {
      parts.push(text.slice(start, token.start), Number(text.slice(token.start + 1, token.end)));
      start = token.end;
    }
  }
  return from < to ? [...parts, text.slice(start, tokens[to - 1]?.end)] : [];
}

/** The first token of a row's value, and the first one behind it. */
export function spanOf(tokens: readonly Token[], row: number, position: number): [number, number] {
  let [start, end] = [row, row];
  for (let passed = 0; passed <= position; passed++) {
    start = end + 1;
    for (end = start; end < tokens.length && tokens[end]?.value !== "," && tokens[end]?.value !== ")";) {
      end = behind(tokens, end);
    }
  }
  return [start, end];
}

export const defaultSql = ({ sequence, expression }: TableColumn): string | undefined =>
  expression ?? (sequence && `pg_catalog.nextval(${quotedText(sequence)})`);

function drawSql(column: TableColumn, { type }: Group, count: number): string | undefined {
  const value = defaultSql(column);
  const rows = `pg_catalog.generate_series(1, ${count})`;
  return value && `SELECT (${value})::${sqlTypes[type].name}::pg_catalog.text FROM ${rows}`;
}

/** Errors that a piece alone, or a piece with OVERRIDING, wouldn't get. */
function isFaulty(
  insert: InsertStmt,
  table: ShardedTable,
  names: readonly string[],
  rows: Node[][],
): boolean {
  const setsIdentity = table.columns.some(
    ({ name, identity }) => identity === "always" && rows.some((row) => !isDefault(row[names.indexOf(name)])),
  );
  return (
    rows.some((row) => row.length !== names.length) ||
    (setsIdentity && insert.override === "OVERRIDING_NOT_SET")
  );
}

/** The names of the user's volatile functions that it may call. */
function volatileCalls(insert: InsertStmt, { map }: Setting): string[] {
  const names = new Set<string>();
  walk(insert, (field, value) => {
    void (field === "FuncCall" && names.add(namesOf((value as FuncCall).funcname).at(-1) ?? ""));
    return field !== "A_Const";
  });
  return [...names].filter((name) =>
    [...map.schemas].some(
      ([schema, { routines }]) => schema !== "pg_catalog" && routines.get(name)?.volatile,
    ),
  );
}

/** For a statement whose route is "rows". The result doesn't depend on the parameters. */
export function prepareInsert({ text, node }: Statement, setting: Setting): Insert | RefusedPlan {
  const insert = as(node, "InsertStmt");
  const { table, name: stored } = insertedTable(insert?.relation, setting);
  if (table?.kind === "view") {
    return refused("through_view", insert?.relation?.relname ?? "");
  }
  if (insert === undefined || table?.kind !== "sharded") {
    return refused("unsupported", "EXPLAIN or COPY of an INSERT for several shards");
  }
  const { group } = table;
  const tokens = tokensOf(text);
  const parts = (from: number, to: number): Part[] => partsOf(text, tokens, from, to);
  const values = as(insert.selectStmt, "SelectStmt")?.valuesLists?.map(itemsOf) ?? [[]];
  const names =
    insert.cols?.map((each) => as(each, "ResTarget")?.name ?? "") ??
    table.columns.slice(0, values[0]?.length).map(({ name }) => name);
  if (isFaulty(insert, table, names, values)) {
    return { kind: "insert", group, draw: undefined, head: parts(0, tokens.length), rows: [], tail: [] };
  }

  const key = table.columns.find(({ name }) => name === table.key) as TableColumn;
  const position = names.indexOf(key.name);
  const draws = values.map((row) => key.default !== undefined && isDefault(row[position]));
  const count = draws.filter(Boolean).length;
  const sql = key.default === "generated" ? undefined : drawSql(key, group, count);
  const layout = layoutOf(tokens, insert);
  const starts = rowStarts(tokens, layout.override);
  const [first] = starts;
  if ((count > 0 && sql === undefined) || starts.length !== (insert.selectStmt ? values.length : 0)) {
    return refused("key_unknown", insert.relation?.relname ?? "");
  }

  const adds = count > 0 && position < 0;
  const columns = !adds
    ? parts(layout.table, layout.columns)
    : insert.cols === undefined
      ? [`(${[...names, key.name].map(quotedName).join(", ")})`]
      : [...parts(layout.table, layout.columns - 1), `, ${quotedName(key.name)})`];
  const override =
    count > 0 && key.identity === "always"
      ? ["OVERRIDING SYSTEM VALUE"]
      : parts(layout.columns, layout.override);
  const rows = starts.map((start, at): Part[] => {
    const end = behind(tokens, start);
    if (draws[at] !== true) {
      return parts(start, end);
    }
    const [from, to] = adds ? [end - 1, end - 1] : spanOf(tokens, start, position);
    return [...parts(start, from), adds ? ", " : " ", drawn, ...parts(to, end)];
  });
  // Without rows it is DEFAULT VALUES, and the key is all that it needs.
  const opening = first === undefined ? ["VALUES"] : parts(layout.override, first);
  const end = first === undefined ? layout.override + 2 : behind(tokens, starts.at(-1) ?? first);
  if (first === undefined && count === 0) {
    return { kind: "insert", group, draw: undefined, head: parts(0, tokens.length), rows: [], tail: [] };
  }
  return {
    kind: "insert",
    group,
    draw: sql === undefined || count === 0 ? undefined : { count, sql },
    runsSql: runsSql({ ...insert, relation: stored }, table, volatileCalls(insert, setting)),
    head: [...parts(0, layout.table), " ", ...columns, " ", ...override, " ", ...opening, " "],
    rows: first === undefined ? [["(", drawn, ")"]] : rows,
    tail: [" ", ...parts(end, tokens.length)],
  };
}
