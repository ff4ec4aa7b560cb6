/** A statement that only calls a function that is declared to do the same on all shards. It may write reference tables. */
import type { FuncCall, Node } from "libpg-query";
import type { ShardPlan } from "../plans.ts";
import { refused } from "../refusals.ts";
import { readExpressions } from "./expressions.ts";
import { Needs, type Setting } from "./needs.ts";
import { as, isStar, itemsOf, namesOf } from "./tree.ts";

/** Of `CALL f()`, `SELECT f()` and `SELECT * FROM f()`. */
function onlyCall(node: Node): FuncCall | undefined {
  const {
    targetList = [],
    fromClause = [],
    op: _,
    limitOption: __,
    ...clauses
  } = as(node, "SelectStmt") ?? {};
  const target = as(targetList[0], "ResTarget")?.val;
  if (targetList.length !== 1 || fromClause.length > 1 || Object.keys(clauses).length > 0) {
    return as(node, "CallStmt")?.funccall;
  }
  if (fromClause.length === 0) {
    return as(target, "FuncCall");
  }
  const { functions = [] } = as(fromClause[0], "RangeFunction") ?? {};
  const isPlain = functions.length === 1 && as(target, "ColumnRef") !== undefined && isStar(target);
  return isPlain ? as(itemsOf(functions[0])[0], "FuncCall") : undefined;
}

/** Undefined: it is another statement. There the function counts as undeclared. */
export function planSameCall(node: Node, setting: Setting): ShardPlan | undefined {
  const { funcname, args } = onlyCall(node) ?? {};
  const [needs, names] = [new Needs(setting), namesOf(funcname)];
  const routines = needs.routines(names, setting.searchPath);
  if (routines.length === 0 || !routines.every(({ routine }) => routine.same === true)) {
    return undefined;
  }
  readExpressions(needs, args, { items: [], searchPath: setting.searchPath });
  const { keys, places, traits } = needs;
  return keys.length + places.size === 0 && [...traits].every((trait) => trait === "reads reference")
    ? { kind: "everywhere", changes: "rows", calls: true }
    : refused("arguments_differ", names.join("."));
}
