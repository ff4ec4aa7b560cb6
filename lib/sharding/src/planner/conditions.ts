/** What must be equal for a condition to be true. Only equalities, tests for a null key, AND and OR prove anything. */
import type { A_Expr, Node } from "libpg-query";
import { type Column, type Flow, nullKey, type Source } from "./flows.ts";
import { type Scope, type Shape, unknownShape } from "./names.ts";
import { as, isStar, itemsOf } from "./tree.ts";
import { builtIn, elementsOf, sourceOf, sourcesOf } from "./values.ts";

/** The columns of the condition's subqueries, by the subquery's node. */
export type Subqueries = ReadonlyMap<unknown, Shape>;

const oneOf = (value: Source | undefined, from: readonly Source[] | undefined): Flow[] =>
  value?.kind === "column" && from !== undefined ? [{ into: value, from }] : [];

export function equal(left: Source | undefined, right: Source | undefined): Flow[] {
  return left === undefined || right === undefined ? [] : [...oneOf(left, [right]), ...oneOf(right, [left])];
}

/** `(a, b)` has two parts, everything else one. */
const partsOf = (node: Node | undefined): (Node | undefined)[] => as(node, "RowExpr")?.args ?? [node];

/** A star among the parts would shift those behind it. */
function plainParts(node: Node | undefined): (Node | undefined)[] {
  const parts = partsOf(node);
  return parts.some(isStar) ? [] : parts;
}

/** Nothing flows back into such a subquery: without some of its rows it might not fail for having several. */
function ofScalar(
  value: Node | undefined,
  query: Node | undefined,
  scope: Scope,
  subqueries: Subqueries,
): Flow[] {
  const link = as(query, "SubLink");
  const { fields, open } = (link?.subLinkType === "EXPR_SUBLINK" && subqueries.get(link)) || unknownShape;
  const column = open ? undefined : fields[0]?.column;
  return oneOf(sourceOf(value, scope), column && [column]);
}

function ofComparison({ kind, name, lexpr, rexpr }: A_Expr, scope: Scope, subqueries: Subqueries): Flow[] {
  if (builtIn(name, scope) !== "=") {
    return [];
  }
  const left = plainParts(lexpr).map((part) => sourceOf(part, scope));
  // `(a, b) = $1` compares records.
  const partAt = (node: Node | undefined, at: number): Node | undefined =>
    (as(node, "RowExpr") === undefined) === (as(lexpr, "RowExpr") === undefined)
      ? plainParts(node)[at]
      : undefined;
  switch (kind) {
    case "AEXPR_OP":
      return [
        ...left.flatMap((value, at) => equal(value, sourceOf(partAt(rexpr, at), scope))),
        ...ofScalar(lexpr, rexpr, scope, subqueries),
        ...ofScalar(rexpr, lexpr, scope, subqueries),
      ];
    case "AEXPR_IN":
      return left.flatMap((value, at) =>
        oneOf(
          value,
          sourcesOf(
            itemsOf(rexpr).map((item) => partAt(item, at)),
            scope,
          ),
        ),
      );
    case "AEXPR_OP_ANY":
      return oneOf(sourceOf(lexpr, scope), elementsOf(rexpr, scope));
    default:
      return [];
  }
}

/** IS NULL, and IS NOT DISTINCT FROM a constant. They limit no column that is also null where its row is missing. */
function ofNullTest(node: Node | undefined, scope: Scope): Flow[] {
  const test = as(node, "NullTest");
  if (test?.nulltesttype === "IS_NULL") {
    return oneOf(sourceOf(test.arg, scope), [nullKey]);
  }
  const { name, lexpr, rexpr } = as(node, "A_Expr") ?? {};
  const sides = builtIn(name, scope) === "=" ? [sourceOf(lexpr, scope), sourceOf(rexpr, scope)] : [];
  return sides.flatMap((value, at) =>
    value === undefined || value.kind === "column"
      ? []
      : oneOf(sides[1 - at], [{ ...value, nullIsKey: true }]),
  );
}

/** A column is limited if each alternative limits it. Constants are the better limit. */
function ofAlternatives(alternatives: readonly Flow[][]): Flow[] {
  const isConstant = ({ from }: Flow): boolean => from.every(({ kind }) => kind !== "column");
  const byColumn = new Map<Column, Flow[]>();
  for (const flows of alternatives) {
    for (const [column, own] of Map.groupBy(flows, ({ into }) => into)) {
      const chosen = byColumn.get(column) ?? [];
      chosen.push(own.find(isConstant) ?? (own[0] as Flow));
      byColumn.set(column, chosen);
    }
  }
  return [...byColumn]
    .filter(([, chosen]) => chosen.length === alternatives.length)
    .map(([into, chosen]) => ({ into, from: chosen.flatMap(({ from }) => from) }));
}

/**
 * If the condition is true, each flow's column has the value of one of its sources. The caller knows which columns the
 * condition may limit.
 */
export function flowsOf(
  node: Node | undefined,
  scope: Scope,
  subqueries: Subqueries,
  nullableKeys: ReadonlySet<Column> = new Set(),
): Flow[] {
  const logic = as(node, "BoolExpr");
  if (logic !== undefined && logic.boolop !== "NOT_EXPR") {
    const parts = (logic.args ?? []).map((part) => flowsOf(part, scope, subqueries, nullableKeys));
    return logic.boolop === "AND_EXPR" ? parts.flat() : ofAlternatives(parts);
  }
  const link = as(node, "SubLink");
  // IN has no operator's name, and uses `=`.
  if (
    link?.subLinkType === "ANY_SUBLINK" &&
    builtIn(link.operName ?? [{ String: { sval: "=" } }], scope) === "="
  ) {
    const { fields, open } = subqueries.get(link) ?? unknownShape;
    return open
      ? []
      : plainParts(link.testexpr).flatMap((part, at) => equal(sourceOf(part, scope), fields[at]?.column));
  }
  const comparison = as(node, "A_Expr");
  return comparison === undefined || comparison.kind === "AEXPR_NOT_DISTINCT"
    ? ofNullTest(node, scope).filter(({ into }) => nullableKeys.has(into))
    : ofComparison(comparison, scope, subqueries);
}
