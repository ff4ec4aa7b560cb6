/** The subqueries and the calls in expressions. */
import type { FuncCall, Node, SubLink, WindowDef } from "libpg-query";
import { flowsOf, type Subqueries } from "./conditions.ts";
import type { Column } from "./flows.ts";
import type { Scope, Shape } from "./names.ts";
import { type Needs, Refused } from "./needs.ts";
import { readQuery } from "./queries.ts";
import { as, namesOf, walk } from "./tree.ts";
import { sourcesOf } from "./values.ts";

/** Sequences, advisory locks, notifications and large objects. */
const homeOnly = /^(nextval|currval|setval|lastval|pg_notify|pg_(try_)?advisory_.*|lo_.*|loread|lowrite)$/;

export function readCall(needs: Needs, { funcname, args = [] }: FuncCall, scope: Scope): void {
  const names = namesOf(funcname);
  const name = names.join(".");
  if (homeOnly.test(names.at(-1) ?? "")) {
    needs.atHome(name);
  }
  for (const { schema, routine } of needs.routines(names, scope.searchPath)) {
    if (routine.volatile) {
      needs.traits.add("varies");
    }
    const { key } = routine;
    if (key !== undefined) {
      const named = args.map((each) => as(each, "NamedArgExpr")).find((each) => each?.name === key.name);
      const argument = named?.arg ?? args[key.position];
      needs.newKey(key.group, sourcesOf([argument], scope), { id: "key_unknown", name });
    } else if (schema !== "pg_catalog") {
      needs.traits.add("own code");
    }
  }
}

export type Contents = { readonly subqueries: Subqueries; readonly windows: readonly WindowDef[] };

/** `trees`: any parts of a statement that have only expressions in them. */
export function readExpressions(needs: Needs, trees: unknown, scope: Scope): Contents {
  const subqueries = new Map<unknown, Shape>();
  const windows: WindowDef[] = [];
  const visit = (field: string, value: unknown): boolean => {
    switch (field) {
      case "SubLink": {
        const { testexpr, subselect } = value as SubLink;
        walk(testexpr, visit);
        subqueries.set(value, readQuery(needs, as(subselect, "SelectStmt") ?? {}, scope));
        return false;
      }
      case "FuncCall":
        readCall(needs, value as FuncCall, scope);
        return true;
      case "over":
      case "WindowDef":
        windows.push(value as WindowDef);
        return true;
      case "CurrentOfExpr":
        throw new Refused("unsupported", "WHERE CURRENT OF");
      default:
        return field !== "A_Const" && field !== "ColumnRef";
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
 * outer join preserves.
 */
export function readCondition(needs: Needs, condition: Node | undefined, scope: Scope, span: Span): void {
  const own = needs.flows.next;
  const { subqueries } = readExpressions(needs, condition, scope);
  for (const flow of flowsOf(condition, scope, subqueries)) {
    if (inSpan(flow.into, span) || flow.into.number >= own) {
      needs.flows.add(flow);
    }
  }
}
