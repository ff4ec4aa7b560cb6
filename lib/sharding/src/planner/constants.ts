/**
 * A write may have expressions that one server computes once, before it writes: statement_timestamp(), and a subquery that
 * is a whole value of VALUES. If only those keep it from running on several shards, they are computed first.
 * texts/constants.ts finds the same expressions in the text.
 */
import type { FuncCall, Node } from "libpg-query";
import type { ShardPlan } from "../plans.ts";
import { readExpressions } from "./expressions.ts";
import { Needs, type Setting } from "./needs.ts";
import { as, namesOf, tagOf } from "./tree.ts";
import { rowsOf } from "./writes.ts";

const withoutCasts = (node: Node): Node => {
  const argument = as(node, "TypeCast")?.arg;
  return argument === undefined ? node : withoutCasts(argument);
};

/** A query has at most 1664 columns, and the one that computes the constants needs one for the time. */
const maxSubqueries = 1663;

export const isWholeSubquery = (cell: Node | undefined): boolean =>
  cell !== undefined && as(withoutCasts(cell), "SubLink")?.subLinkType === "EXPR_SUBLINK";

function needsOf(expressions: Node[], setting: Setting): Needs {
  const needs = new Needs(setting);
  readExpressions(needs, expressions, { items: [], searchPath: setting.searchPath });
  return needs;
}

/** These may give another value after an earlier row's defaults and triggers. */
const readsSession = ({ funcname }: FuncCall): boolean =>
  /^((curr|last|next|set)val|current_setting|set_config)$/.test(namesOf(funcname).at(-1) ?? "");

/** Empty if they must run in their place: they may read WITH or the session, lock rows, or call code that would see the earlier rows. */
function subqueriesIn(statement: Node, setting: Setting): Node[] {
  const insert = as(statement, "InsertStmt");
  const cells = insert === undefined || insert.withClause !== undefined ? [] : (rowsOf(insert)?.flat() ?? []);
  const subqueries = cells.filter(isWholeSubquery).map(withoutCasts);
  const { traits } = needsOf(cells, setting);
  return traits.has("own code") ||
    traits.has("declared code") ||
    traits.has("locks") ||
    subqueries.length > maxSubqueries ||
    needsOf(subqueries, setting).calls.some(({ call }) => readsSession(call))
    ? []
    : subqueries;
}

const isStatementTime = (node: Node): boolean =>
  /^(pg_catalog,)?statement_timestamp$/.test(String(namesOf(as(node, "FuncCall")?.funcname)));

/** A copy of the tree with NULL in the place of those expressions. A function in FROM is no expression. */
function withNulls(tree: unknown, subqueries: ReadonlySet<Node>): unknown {
  if (typeof tree !== "object" || tree === null || "RangeFunction" in tree) {
    return tree;
  }
  if (Array.isArray(tree)) {
    return tree.map((each) => withNulls(each, subqueries));
  }
  return subqueries.has(tree as Node) || isStatementTime(tree as Node)
    ? { A_Const: { isnull: true } }
    : Object.fromEntries(Object.entries(tree).map(([field, value]) => [field, withNulls(value, subqueries)]));
}

const widest = (plan: ShardPlan): ShardPlan => (plan.kind === "one" ? widest(plan.otherwise) : plan);

/** `first`: the plan of the statement as it is written. `plan` plans it without the expressions. */
export function orWithConstants(
  first: ShardPlan,
  statement: Node,
  setting: Setting,
  plan: (node: Node) => ShardPlan,
): ShardPlan {
  if (first.kind === "one") {
    const otherwise = orWithConstants(first.otherwise, statement, setting, plan);
    return otherwise === first.otherwise ? first : { ...first, otherwise };
  }
  if (first.kind !== "refused" || !/^(Select|Insert|Update|Delete|Merge)Stmt$/.test(tagOf(statement))) {
    return first;
  }
  const subqueries = new Set(subqueriesIn(statement, setting));
  const source = plan(withNulls(statement, subqueries) as Node);
  return widest(source).kind === "refused"
    ? first
    : {
        kind: "computed",
        form: "constants",
        source,
        refusal: first.refusal,
        ...(subqueries.size > 0 && { hasSubqueries: true }),
      };
}
