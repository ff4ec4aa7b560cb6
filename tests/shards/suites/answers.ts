/** Whether shards have answered a statement that others wrote as one PostgreSQL has. All that may differ is here. */
import { isDeepStrictEqual } from "node:util";
import { type Node, parseSync } from "libpg-query";
import type { Answer } from "../lib/bare-session.ts";

type Row = readonly (string | null)[];

/** `heads`: the tags, and the descriptions of rows. */
export type Result = { readonly heads: string[]; readonly columns: string[]; readonly rows: Row[] };

function fieldsOf(message: string): Row {
  const body = Buffer.from(message.slice(2), "latin1");
  let at = 2;
  return Array.from({ length: body.readUInt16BE() }, () => {
    const length = body.readInt32BE(at);
    at += 4 + Math.max(length, 0);
    return length < 0 ? null : body.toString("utf8", at - length, at);
  });
}

export function resultOf({ results }: Answer): Result {
  const messages = results.flatMap((each) => each.slice(1));
  const description = messages.findLast((each) => each.startsWith("T "))?.slice(2) ?? "";
  return {
    heads: messages.filter((each) => /^[TC] /.test(each)),
    columns: description.match(/[^,].*?:\d+:[0-9a-f]{16}/gs) ?? [],
    rows: messages.flatMap((each) =>
      each.startsWith("D ") ? [fieldsOf(each)] : each.startsWith("d ") ? [[each]] : [],
    ),
  };
}

export const nameOf = (column: string): string => column.replace(/:\d+:\w+$/, "");

export const sorted = (rows: readonly Row[]): string[] => rows.map((row) => JSON.stringify(row)).sort();

/** Of the statement's own ORDER BY: the positions of its first items, as far as the rows show them. */
export function sortedColumns(sql: string, columns: readonly string[]): number[] {
  const shape = (node: Node | undefined): string =>
    JSON.stringify(node, (key, value) => (key === "location" ? 0 : value));
  let statement: Node | undefined;
  try {
    statement = parseSync(sql).stmts?.at(-1)?.stmt;
  } catch {
    return [];
  }
  const { sortClause = [], targetList = [] } =
    statement && "SelectStmt" in statement ? statement.SelectStmt : {};
  const targets = targetList.map((each) => ("ResTarget" in each ? shape(each.ResTarget.val) : ""));
  const positions = sortClause.map((item) => {
    const node = "SortBy" in item ? item.SortBy.node : undefined;
    if (node && "A_Const" in node) {
      return (node.A_Const.ival?.ival ?? 0) - 1;
    }
    const [first, second] = node && "ColumnRef" in node ? (node.ColumnRef.fields ?? []) : [];
    const named =
      first && !second && "String" in first ? columns.map(nameOf).indexOf(first.String.sval ?? "") : -1;
    return named < 0 && targets.length === columns.length ? targets.indexOf(shape(node)) : named;
  });
  return positions.includes(-1) ? positions.slice(0, positions.indexOf(-1)) : positions;
}

export function haveSameOrder(sql: string, one: Result, other: Result): boolean {
  const positions = /order\s+by/i.test(sql) ? sortedColumns(sql, other.columns) : [];
  const keys = ({ rows }: Result) => rows.map((row) => positions.map((at) => row[at]));
  return isDeepStrictEqual(keys(one), keys(other));
}

/** Rows that tie in ORDER BY may come in any order. Errors must have the same code. */
export function areSame(sql: string, one: Answer, other: Answer): boolean {
  const rest = ({ error, status, notices }: Answer) => [error?.code, status, notices.toSorted()];
  if (!isDeepStrictEqual(rest(one), rest(other))) {
    return false;
  }
  if (isDeepStrictEqual(one.results, other.results)) {
    return true;
  }
  const [a, b] = [resultOf(one), resultOf(other)];
  return isDeepStrictEqual([a.heads, sorted(a.rows)], [b.heads, sorted(b.rows)]) && haveSameOrder(sql, a, b);
}

/** What no two databases answer alike, or what describes the server and not the rows. */
const ofTheServer: readonly (readonly [RegExp, string])[] = [
  [/\bexplain|explain_\w+\(|check_estimated_rows/i, "it shows a plan"],
  [
    /\b(now|random\w*|\w+_timestamp|timeofday|gen_random_uuid|uuidv\d)\s*\(|\bcurrent_time/i,
    "it shows the time, or chance",
  ],
  [
    /\b(ctid|xmin|xmax|cmin|tableoid|txid_\w+)\b|\b(pg_(?!typeof|input)\w+|information_schema|lo_\w+)\b/i,
    "it shows catalogs, statistics or ids",
  ],
];

const takesRowsAsTheyCome =
  /\b(limit|offset|fetch|over|distinct\s+on|any_value|(array|string|xml|jsonb?(_object)?)_?agg|array\s*\(\s*select)\b/i;

/** Why these two answers may differ. `isSpread`: some tables are sharded, so their rows come in another order. */
export function excuseFor(
  sql: string,
  sharded: Answer,
  plain: Answer,
  isSpread: boolean,
): string | undefined {
  if (sharded.error?.code !== plain.error?.code || sharded.status !== plain.status) {
    return undefined;
  }
  const [a, b] = [resultOf(sharded), resultOf(plain)];
  const described = ofTheServer.find(([pattern]) => pattern.test(sql));
  if (described !== undefined || !isSpread || !isDeepStrictEqual(a.heads, b.heads)) {
    return isDeepStrictEqual(a.columns, b.columns) ? described?.[1] : undefined;
  }
  const digits = b.columns.map((column) => ({ 700: 5, 701: 12 })[column.split(":").at(-2) ?? ""]);
  const rounded = (result: Result): Result => ({
    ...result,
    rows: result.rows.map((row) =>
      row.map((field, at) => (field !== null && digits[at] ? Number(field).toPrecision(digits[at]) : field)),
    ),
  });
  const [x, y] = [rounded(a), rounded(b)];
  if (/\bnextval\s*\(/i.test(sql)) {
    return "it shows a sequence's value, and shards draw from blocks";
  }
  if (!haveSameOrder(sql, x, y) || !isDeepStrictEqual(sharded.notices.toSorted(), plain.notices.toSorted())) {
    return undefined;
  }
  if (isDeepStrictEqual(sorted(x.rows), sorted(y.rows))) {
    return "the last digits of floats";
  }
  return takesRowsAsTheyCome.test(sql)
    ? "as many rows, and it may depend on the order of a table's rows"
    : undefined;
}

/** The rows that the other answer lacks, or the first ones. */
export function shown(answer: Answer, other: Answer): string {
  const [own, others] = [resultOf(answer), resultOf(other)];
  const known = new Set(sorted(others.rows));
  const texts = own.rows.map((row) => JSON.stringify(row));
  const lacking = texts.filter((row) => !known.has(row));
  return [
    answer.error ? `${answer.error.code} ${answer.error.message}` : `${texts.length} rows`,
    ...(answer.status === other.status ? [] : [`status ${answer.status}`]),
    ...own.heads.filter((head) => !other.error && !others.heads.includes(head)),
    ...(isDeepStrictEqual(answer.notices, other.notices) ? [] : answer.notices),
    ...(lacking.length > 0 ? lacking : texts).slice(0, 6),
  ]
    .join(" ")
    .replaceAll("\0", "")
    .slice(0, 500);
}
