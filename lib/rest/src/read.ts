/** Reads a page of a table, or of what a function returns, and counts the rest. */
import type { Context } from "./context.ts";
import { boundedBody, negotiate, valueColumn } from "./media.ts";
import type { Routine, Table } from "./schema.ts";
import { embeddedBytes, formOf, selectOf } from "./select.ts";
import { Parameters, quote } from "./sql.ts";
import { badRange, limitRows, type Resource, treeOf } from "./tree.ts";
import type { Rows, Statement, Work } from "./types.ts";
import { matchingSql } from "./where.ts";
import { contentRange, type Outcome, workOf } from "./work.ts";

/** Writes the item of `FROM`, with its alias. */
export type From = (alias: string, parameters: Parameters) => string;

function estimateOf(root: Resource, from: From): Statement {
  const parameters = new Parameters();
  const rows = matchingSql(root, { from: from(root.alias, parameters), ties: [] }, parameters);
  return { text: `EXPLAIN (FORMAT JSON) ${rows}`, values: parameters.values };
}

const plannedRows = (rows: Rows | undefined): number => JSON.parse(rows?.[0]?.[0] ?? "")[0].Plan["Plan Rows"];

/** One shard's planner knows only its own rows, so a sharded database counts exactly. */
function countingOf(
  { preferences: { count }, options }: Context,
  called: Routine | undefined,
): string | undefined {
  return count !== undefined &&
    (options.sharded || called || (count === "estimated" && options.maxRows === undefined))
    ? "exact"
    : count;
}

function locationOf(url: string): string {
  const [path = "", ...query] = url.split("?");
  const sorted = query.join("?").split("&").filter(Boolean).sort().join("&");
  return sorted === "" ? path : `${path}?${sorted}`;
}

function outcomeOf(
  context: Context,
  offset: number,
  count: number,
  total: number | undefined,
  called: Routine | undefined,
): Outcome {
  const headers = [contentRange(offset, count, total)];
  if (total !== undefined && count === 0 && offset > total) {
    const refusal = badRange(`An offset of ${offset} was requested, but there are only ${total} rows.`);
    refusal.answer.headers.push(...headers);
    throw refusal;
  }
  if (called === undefined) {
    headers.push(["Content-Location", locationOf(context.request.url)]);
  }
  const hasBody = called?.returns.shown !== "void";
  return { status: hasBody ? (count < (total ?? 0) ? 206 : 200) : 204, headers, hasBody, affected: count };
}

export function planRead(context: Context, table: Table, from: From, called?: Routine): Work {
  const { maxRows, answerBytes } = context.options;
  const root = treeOf(context, table);
  limitRows(root, maxRows, called?.returnsSet === false);
  const media = negotiate(context, table, called);
  const counting = countingOf(context, called);
  const isBounded = called !== undefined && context.preferences["max-affected"] !== undefined;
  const countsApart =
    (counting === "exact" || counting === "estimated" || isBounded) &&
    (root.limit !== undefined || root.offset !== undefined);
  const parameters = new Parameters();
  // A function must run once, although both the page and the count read its rows.
  const prefix =
    called && countsApart ? `WITH called AS (SELECT * FROM ${from(quote(called.name), parameters)}) ` : "";
  const source = { from: prefix === "" ? from(root.alias, parameters) : `called ${root.alias}`, ties: [] };
  const page = selectOf(root, source, formOf(media, "open"), parameters, embeddedBytes(context, media));
  const bound = counting === "estimated" ? ` LIMIT ${(maxRows ?? 0) + 1}` : "";
  const body =
    called?.returns.shown === "void"
      ? { sql: `count(page.${valueColumn})` }
      : boundedBody(media, table, called, answerBytes);
  return workOf(context, {
    media,
    parameters,
    prefix,
    page,
    called,
    body: context.request.method === "HEAD" && !called && media.kind !== "handler" ? { sql: "NULL" } : body,
    extras: countsApart
      ? [`(SELECT count(*) FROM (${matchingSql(root, source, parameters)}${bound}) matching)`]
      : [],
    further: counting === "planned" || counting === "estimated" ? [estimateOf(root, from)] : [],
    readOnly: context.isRead || !called?.isVolatile,
    applies: called ? ["max-affected"] : [],
    mayRefuse: true,
    conclude(count, [counted], [estimate]) {
      const exact = Number(counted ?? count);
      const isGuess = counting === "planned" || (counting === "estimated" && exact > (maxRows ?? 0));
      const total = isGuess ? Math.max(plannedRows(estimate), Number(counted ?? 0)) : exact;
      const outcome = outcomeOf(
        context,
        root.offset ?? 0,
        count,
        counting === undefined ? undefined : total,
        called,
      );
      return isBounded ? { ...outcome, affected: exact } : outcome;
    },
  });
}
