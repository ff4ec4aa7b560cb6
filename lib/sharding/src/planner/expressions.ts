/** The subqueries and the calls in expressions. */
import type {
  A_Expr,
  ColumnRef,
  FuncCall,
  Node,
  SelectStmt,
  SubLink,
  TypeName,
  WindowDef,
} from "libpg-query";
import { routingOf } from "../built-ins.ts";
import { flowsOf, type Subqueries } from "./conditions.ts";
import type { Column, Flow } from "./flows.ts";
import { isMapFunction, readMapFunction } from "./map-functions.ts";
import {
  fieldNamed,
  hasUnknownNames,
  mayBeOfCopy,
  type Scope,
  type Shape,
  shapeNamed,
  systemColumns,
} from "./names.ts";
import { type Needs, Refused } from "./needs.ts";
import { readQuery } from "./queries.ts";
import { as, namesOf, walk } from "./tree.ts";
import { sourcesOf } from "./values.ts";

const objectIdTypes = /^reg(class|proc|procedure|namespace|role|oper|operator|collation)$/;

/** The map doesn't tell aggregates. These are none. */
const plainFunctions =
  /^(lower|upper|length|concat|abs|round|now|date_trunc|timezone|extract|to_char|substring|btrim|to_jsonb?|row_to_json|jsonb?_build_(array|object))$/;

/** The gateway must know of a change of these before it happens. An empty name stands for one that is computed. */
const settingsOfGateway = /^(quorate.*|role|session_authorization|search_path|transaction_\w+|seed|)$/i;

function readCall(needs: Needs, call: FuncCall, scope: Scope): void {
  const { funcname, args = [], agg_order } = call;
  const names = namesOf(funcname);
  const name = names.join(".");
  const own = names.at(-1) ?? "";
  needs.calls.push({ call, scope });
  needs.aggregates += Number(own !== "" && !plainFunctions.test(own));
  const routing = routingOf(own);
  if (routing.includes("home")) {
    needs.atHome(name);
  } else if (routing.includes("judges-ids")) {
    needs.prefersHome(name);
  }
  if (routing.includes("object-ids") || own === "tableoid") {
    needs.traits.add("object ids");
  }
  if (own === "set_config") {
    const setting = as(as(args[0], "TypeCast")?.arg ?? args[0], "A_Const")?.sval?.sval ?? "";
    // A view is read without a search path. The gateway doesn't see its call, so it wouldn't tell the other shards.
    const isOwn = !settingsOfGateway.test(setting) && scope.searchPath.length > 0;
    needs.traits.add(isOwn ? "sets own" : "sets");
  }
  if (names.at(-2) === "pg_temp") {
    needs.traits.add("own code").add("varies"); // the map doesn't know it
  }
  readMapFunction(needs, names, scope.searchPath);
  // ctid(t) and (t).ctid are t.ctid.
  if (routing.includes("of-branch") || systemColumns.has(own)) {
    needs.traits.add("varies").add("of branch");
  }
  // The order of rows differs between shards.
  if (/agg(_|$)|^any_value$/.test(own) && agg_order === undefined && !needs.onlyShown.has(call)) {
    needs.traits.add("varies");
  }
  for (const { schema, routine } of needs.routines(names, scope.searchPath)) {
    if (isMapFunction(schema, own)) {
      continue;
    }
    if (routine.volatile) {
      needs.noteEffect();
      needs.traits.add("varies");
    }
    const { key } = routine;
    if (key !== undefined) {
      needs.traits.add("declared code");
      const named = args.map((each) => as(each, "NamedArgExpr")).find((each) => each?.name === key.name);
      const argument = named?.arg ?? args[key.position];
      needs.newKey(key.group, sourcesOf([argument], scope), { id: "key_unknown", name });
    } else if (schema !== "pg_catalog") {
      needs.traits.add("own code");
    }
  }
}

function readName(needs: Needs, names: readonly string[], scope: Scope): void {
  const name = names.at(-1) ?? "";
  if (systemColumns.has(name)) {
    needs.traits.add("varies").add("of branch");
    if (name === "tableoid") {
      needs.traits.add("object ids");
    } else if (mayBeOfCopy(scope, names)) {
      // Each copy has its own values. Writes begin at home, so a version must be that of home's copy.
      needs.prefersHome(`${name} of a reference table`);
    }
  } else if (names.length > 1) {
    // t.f is f(t) if t has no such column.
    const shape = shapeNamed(scope, names.slice(0, -1));
    needs.aggregates += Number(name !== "" && fieldNamed(shape, name) === undefined);
    if (!hasUnknownNames(shape) && fieldNamed(shape, name) === undefined) {
      readCall(needs, { funcname: [{ String: { sval: name } }] }, scope);
    }
  }
}

/** The reference to ctid whose value this is: by itself, as its min() or max(), or as the result of a subquery. */
function ctidIn(node: Node | undefined): ColumnRef | undefined {
  const [column, call, link] = [as(node, "ColumnRef"), as(node, "FuncCall"), as(node, "SubLink")];
  if (call !== undefined) {
    return /^(min|max)$/.test(String(namesOf(call.funcname))) ? ctidIn(call.args?.[0]) : undefined;
  }
  if (link?.subLinkType === "EXPR_SUBLINK") {
    return ctidIn(as(as(link.subselect, "SelectStmt")?.targetList?.[0], "ResTarget")?.val);
  }
  return namesOf(column?.fields).at(-1) === "ctid" ? column : undefined;
}

function readColumn(needs: Needs, column: ColumnRef, scope: Scope): void {
  const names = namesOf(column.fields);
  if (needs.comparedCtids.has(column) && !mayBeOfCopy(scope, names)) {
    needs.traits.add("varies").add("compares ctid");
  } else if (!needs.onlyShown.has(column)) {
    readName(needs, names, scope);
  }
}

export type Contents = { readonly subqueries: Subqueries; readonly windows: readonly WindowDef[] };

/** `trees`: any parts of a statement that have only expressions in them. */
export function readExpressions(needs: Needs, trees: unknown, scope: Scope): Contents {
  const subqueries = new Map<unknown, Shape>();
  const windows: WindowDef[] = [];
  const visit = (field: string, value: unknown): boolean => {
    needs.spend(1);
    switch (field) {
      case "SelectStmt": // of JSON_ARRAY
        needs.traits.add("varies");
        readQuery(needs, value as SelectStmt, scope);
        return false;
      case "A_Expr": {
        const sides = [(value as A_Expr).lexpr, (value as A_Expr).rexpr].map(ctidIn);
        void (sides.includes(undefined) || needs.comparedCtids.add(sides[0]).add(sides[1]));
        return true;
      }
      case "ColumnRef":
        readColumn(needs, value as ColumnRef, scope);
        return false;
      case "indirection":
        // (value).f may be f(value).
        for (const name of value as Node[]) {
          readCall(needs, { funcname: [name] }, scope);
        }
        return true;
      case "SubLink": {
        const { testexpr, subselect, subLinkType } = value as SubLink;
        if (subLinkType === "ARRAY_SUBLINK") {
          needs.traits.add("varies");
        }
        walk(testexpr, visit);
        subqueries.set(value, readQuery(needs, as(subselect, "SelectStmt") ?? {}, scope));
        return false;
      }
      case "FuncCall":
        readCall(needs, value as FuncCall, scope);
        return true;
      case "typeName":
        if (objectIdTypes.test(namesOf((value as TypeName).names).at(-1) ?? "")) {
          needs.traits.add("object ids");
        }
        return true;
      case "over":
      case "WindowDef":
        windows.push(value as WindowDef);
        needs.traits.add("varies");
        return true;
      case "JsonArrayAgg":
      case "JsonObjectAgg":
        needs.aggregates += 1;
        needs.traits.add("varies");
        return true;
      case "CurrentOfExpr":
        throw new Refused("current_of", "WHERE CURRENT OF");
      default:
        return field !== "A_Const";
    }
  };
  walk(trees, visit);
  return { subqueries, windows };
}

/** The columns with numbers from the first up to, but not including, the second. */
export type Span = readonly [number, number];

export const inSpan = ({ number }: Column, [from, to]: Span): boolean => number >= from && number < to;

/**
 * `span`: the columns whose rows the condition removes. Never those of an outer query, nor those of the side that an
 * outer join preserves. Gives the flows that it has added.
 */
export function readCondition(needs: Needs, condition: Node | undefined, scope: Scope, span: Span): Flow[] {
  const own = needs.flows.next;
  const { subqueries } = readExpressions(needs, condition, scope);
  const flows = flowsOf(condition, scope, subqueries, needs.flows.nullableKeys).filter(
    ({ into }) => inSpan(into, span) || into.number >= own,
  );
  for (const flow of flows) {
    needs.flows.add(flow);
  }
  return flows;
}
