/**
 * An upsert whose conflicting row may have another key than the proposed one. Either the key is a new id, as in
 * `INSERT INTO orgs (slug) … ON CONFLICT (slug) DO UPDATE`, or the table follows a parent, and the row may have another one.
 * So that row is found and locked first, and its key or parent takes the place of the proposed one. The conflict is then
 * certain, and nothing may be able to see the exchange.
 */
import type { ColumnRef, InsertStmt, Node, OnConflictClause } from "libpg-query";
import { placingColumn, type ShardedTable } from "../map.ts";
import { Needs, type Setting } from "../planner/needs.ts";
import { as, namesOf, walk } from "../planner/tree.ts";
import { isDefault, rowsOf } from "../planner/writes.ts";
import { layoutOf, rowStarts, spanOf, sqlTypes } from "./insert.ts";
import { idOf } from "./runs.ts";
import type { Statement } from "./statements.ts";
import { quotedName, quotedText, type Token, tokensOf } from "./tokens.ts";

/** An existing row. `at` is the position in VALUES of the row that conflicts with it. `type` is that of its key or parent. */
export type Conflict = { readonly at: number; readonly value: string | null; readonly type: string };

export type UpsertSearch = {
  /** With the statement's parameters. For each existing row, it gives the positions with spaces between them, the value and its type. */
  readonly sql: string;
  /** For a table that follows: the statement with the parents of the existing rows. EXCLUDED keeps the proposed ones. */
  readonly withParents: ((conflicts: readonly Conflict[]) => string) | undefined;
};

export type Upsert = {
  /**
   * It gives the names of the conflict's columns. It gives none if the search could fail where the upsert wouldn't, or if a
   * trigger or a constraint would see the exchange.
   */
  readonly columnsSql: string;
  /** Undefined: no search by these columns is possible, or none is needed. */
  searchBy(columns: readonly string[]): UpsertSearch | undefined;
};

const maxRows = 1_000;

/** Any other default, such as the session's tenant, means something. */
function drawsNewIds({ columns, key }: ShardedTable): boolean {
  const { sequence, expression = "" } = columns.find(({ name }) => name === key) ?? {};
  return (
    sequence !== undefined || /^(\w+\.)?(gen_random_uuid|uuidv[47]|uuid_generate_v[14])\(\)$/.test(expression)
  );
}

/** How often the clause names EXCLUDED's key or parent. Undefined: it may see that in another way, or mean another table. */
function usesOfProposed(conflict: OnConflictClause, table: ShardedTable): number | undefined {
  let [count, isHidden, hasSubquery] = [0, false, false];
  walk(conflict, (field, value) => {
    const [first, second] = field === "ColumnRef" ? namesOf((value as ColumnRef).fields) : [];
    if (first === "excluded") {
      count += Number(second === placingColumn(table));
      isHidden ||= !table.columns.some((each) => each.name === second && each.default !== "generated");
    }
    hasSubquery ||= field === "SubLink";
    return true;
  });
  return isHidden || (hasSubquery && count > 0) ? undefined : count;
}

function isGiven(node: Node | undefined): boolean {
  const value = as(node, "TypeCast")?.arg ?? node;
  return (as(value, "A_Const") ?? as(value, "ParamRef")) !== undefined;
}

type Span = Pick<Token, "start" | "end">;

/** Where the text says `EXCLUDED.column`. */
function spansOfProposed(text: string, tokens: readonly Token[], column: string): Span[] {
  const means = (token: Token | undefined, name: string): boolean =>
    token?.kind === "name" ? text.slice(token.start, token.end) === quotedName(name) : token?.value === name;
  return tokens.flatMap((token, at) =>
    means(token, "excluded") && tokens[at + 1]?.value === "." && means(tokens[at + 2], column)
      ? [{ start: token.start, end: tokens[at + 2]?.end ?? 0 }]
      : [],
  );
}

const replaced = (text: string, changes: readonly (Span & { readonly by: string })[]): string =>
  changes
    .toSorted((one, other) => other.start - one.start)
    .reduce((rest, { start, end, by }) => `${rest.slice(0, start)} ${by} ${rest.slice(end)}`, text);

function columnsSqlOf({ relation = {}, onConflictClause }: InsertStmt, { follows }: ShardedTable): string {
  const id = idOf(relation);
  const { conname, indexElems = [] } = onConflictClause?.infer ?? {};
  const listed = indexElems.map((each) => quotedText(as(each, "IndexElem")?.name ?? ""));
  const constrained = (condition: string): string =>
    `SELECT attname FROM pg_catalog.pg_constraint, pg_catalog.pg_attribute
      WHERE conrelid = ${id} AND attrelid = conrelid AND attnum = ANY (conkey) AND ${condition}`;
  const columns =
    conname === undefined
      ? `SELECT pg_catalog.unnest(ARRAY[${listed.join(", ")}]::pg_catalog.name[])`
      : constrained(`contype IN ('p', 'u') AND conname = ${quotedText(conname)}`);
  const checks = constrained(`contype = 'c' AND attname = ${quotedText(follows ?? "")}`);
  return `SELECT * FROM (${columns}) c WHERE pg_catalog.current_setting('transaction_isolation') = 'read committed'
      AND pg_catalog.current_setting('transaction_read_only') = 'off'
      AND pg_catalog.has_table_privilege(${id}, 'SELECT') AND pg_catalog.has_table_privilege(${id}, 'UPDATE')
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = ${id} AND tgtype & 7 = 7 AND NOT tgisinternal)
      AND NOT EXISTS (${checks})`;
}

/** For a statement whose route is "rows" or "computed". Undefined: it is no such upsert. */
export function upsertOf({ text, node }: Statement, setting: Setting): Upsert | undefined {
  const insert = as(node, "InsertStmt");
  const { relation = {}, cols, onConflictClause: conflict } = insert ?? {};
  if (insert === undefined || conflict?.action !== "ONCONFLICT_UPDATE" || conflict.infer?.whereClause) {
    return undefined;
  }
  const { schema = "", relation: table } = new Needs(setting).relation(relation, setting.searchPath) ?? {};
  if (table?.kind !== "sharded" || table.rowSecurity) {
    return undefined;
  }
  const [placing, rows] = [placingColumn(table), rowsOf(insert) ?? []];
  const names = cols?.map((each) => as(each, "ResTarget")?.name) ?? table.columns.map(({ name }) => name);
  const tokens = tokensOf(text);
  const proposed = spansOfProposed(text, tokens, placing);
  const typeOf = (name: string): string | undefined => {
    const type = table.columns.find((column) => column.name === name)?.type;
    return type ? sqlTypes[type].name : undefined;
  };
  const isExchangeable = (row: readonly Node[]): boolean =>
    table.follows === undefined
      ? isDefault(row[names.indexOf(placing)]) && drawsNewIds(table) && proposed.length === 0
      : isGiven(row[names.indexOf(placing)]) && typeOf(placing) !== undefined;
  if (
    rows.length === 0 ||
    rows.length > maxRows ||
    !rows.every(isExchangeable) ||
    usesOfProposed(conflict, table) !== proposed.length ||
    conflict.infer?.indexElems?.some((each) => (as(each, "IndexElem")?.name ?? placing) === placing)
  ) {
    return undefined;
  }
  const starts = rowStarts(tokens, layoutOf(tokens, insert).override);
  const spanAt = (row: number, name: string): Span => {
    const [from, to] = spanOf(tokens, starts[row] ?? 0, names.indexOf(name));
    return { start: tokens[from]?.start ?? 0, end: tokens[to - 1]?.end ?? 0 };
  };
  const valueAt = (row: number, name: string, type: string | undefined): string => {
    const { start, end } = spanAt(row, name);
    return `(${text.slice(start, end)})::${type}`;
  };
  const searchBy = (columns: readonly string[]): UpsertSearch | undefined => {
    const isSearchable = (name: string): boolean =>
      name !== placing &&
      typeOf(name) !== undefined &&
      rows.every((row) => isGiven(row[names.indexOf(name)]));
    if (columns.length === 0 || !columns.every(isSearchable)) {
      return undefined;
    }
    const matches = (row: number, prefix = ""): string =>
      columns
        .map((name) => `${prefix}${quotedName(name)} = ${valueAt(row, name, typeOf(name))}`)
        .join(" AND ");
    const column = quotedName(placing);
    const withParents = (conflicts: readonly Conflict[]): string => {
      const cases = conflicts.map(
        ({ at, type }) => `WHEN ${matches(at, "excluded.")} THEN ${valueAt(at, placing, type)}`,
      );
      return replaced(text, [
        ...conflicts.map(({ at, value }) => ({
          ...spanAt(at, placing),
          by: value === null ? "NULL" : quotedText(value),
        })),
        ...proposed.map((span) => ({ ...span, by: `(CASE ${cases.join(" ")} ELSE excluded.${column} END)` })),
      ]);
    };
    // A row that has the proposed parent needs no exchange, and so no lock either.
    const isSought = (row: number): string =>
      table.follows === undefined
        ? matches(row)
        : `${matches(row)} AND ${column} IS DISTINCT FROM ${valueAt(row, placing, typeOf(placing))}`;
    const positions = rows.map((_, at) => `CASE WHEN ${matches(at)} THEN ${at} END`);
    return {
      sql: `SELECT pg_catalog.array_to_string(ARRAY[${positions.join(", ")}], ' '), ${column},
        pg_catalog.pg_typeof(${column})::pg_catalog.text
        FROM ONLY ${quotedName(schema)}.${quotedName(relation.relname ?? "")}
        WHERE ${rows.map((_, at) => isSought(at)).join(" OR ")} FOR NO KEY UPDATE`,
      withParents: table.follows === undefined ? undefined : withParents,
    };
  };
  return { columnsSql: columnsSqlOf(insert, table), searchBy };
}
