/** SELECT, VALUES, set operations and WITH. Each use of a query gets its own columns. */
import type { CommonTableExpr, Node, SelectStmt, WindowDef, WithClause } from "libpg-query";
import { inSpan, readCondition, readExpressions } from "./expressions.ts";
import type { Column, Source } from "./flows.ts";
import { readFrom } from "./from.ts";
import {
  concatenated,
  fieldAtLevel,
  renamed,
  type Scope,
  type Shape,
  shapeNamed,
  unknownShape,
  within,
} from "./names.ts";
import type { Needs } from "./needs.ts";
import { as, isStar, itemsOf, namesOf } from "./tree.ts";
import { allKnown, sourceOf, sourcesOf } from "./values.ts";
import { readWrite } from "./writes.ts";

type Output = { readonly name: string | undefined; readonly value: Source | undefined };
export type Outputs = { readonly outputs: readonly Output[]; readonly open: boolean };

/** A column of a query's result. It has no other values than its sources. */
function resultOf({ flows }: Needs, from: readonly Source[] | undefined): Column | undefined {
  const types = new Set(from?.map((source) => (source.kind === "column" ? source.type : "constant")));
  const [type = null] = types;
  return from === undefined || type === null || types.size > 1 ? undefined : flows.madeOf(type, from);
}

/** `narrows`: leaving out rows by this column of the query's own changes none of its other rows. */
export function shapeOf(
  needs: Needs,
  { outputs, open }: Outputs,
  narrows: (column: Column) => boolean = () => false,
): Shape {
  const fields = outputs.map(({ name, value }) => {
    const column = resultOf(needs, value && [value]);
    if (column !== undefined && value?.kind === "column" && narrows(value)) {
      needs.flows.add({ into: value, from: [column] });
    }
    return { name, column };
  });
  return { fields, open };
}

/** PostgreSQL's name for a column without AS, where that is simple. */
function nameOf(node: Node | undefined): string | undefined {
  const names = as(node, "ColumnRef")?.fields ?? as(node, "FuncCall")?.funcname;
  if (names !== undefined) {
    return namesOf(names).findLast((name) => name !== ""); // t.*::text is called t
  }
  if (
    (as(node, "A_Const") ?? as(node, "ParamRef")) !== undefined ||
    as(node, "A_Expr")?.kind === "AEXPR_OP"
  ) {
    return "?column?";
  }
  const casted = as(node, "TypeCast")?.arg;
  return as(casted, "ColumnRef") && nameOf(casted);
}

const outputsOfShape = ({ fields, open }: Shape): Outputs => ({
  outputs: fields.map(({ name, column }) => ({ name, value: column })),
  open,
});

export function outputsOf(needs: Needs, targets: readonly Node[] | undefined, scope: Scope): Outputs {
  const parts = (targets ?? []).map((target): Outputs => {
    const { name, val } = as(target, "ResTarget") ?? {};
    if (!isStar(val)) {
      return { outputs: [{ name: name ?? nameOf(val), value: sourceOf(val, scope) }], open: false };
    }
    const range = as(val, "ColumnRef") && namesOf(as(val, "ColumnRef")?.fields).slice(0, -1);
    const all = range?.length === 0 ? concatenated(scope.items.map(({ shape }) => shape)) : undefined;
    const shape = all ?? (range === undefined ? unknownShape : shapeNamed(scope, range));
    needs.spend(10 * shape.fields.length);
    return outputsOfShape(shape);
  });
  return { outputs: parts.flatMap(({ outputs }) => outputs), open: parts.some(({ open }) => open) };
}

/** The same values, but nothing flows back into the query. */
const closed = (needs: Needs, shape: Shape): Shape => shapeOf(needs, outputsOfShape(shape));

function withQuery(needs: Needs, query: CommonTableExpr, scope: Scope, recursive: boolean): () => Shape {
  const select = as(query.ctequery, "SelectStmt");
  let isBeingRead = false;
  let written: Shape | undefined;
  const read = (): Shape => {
    if (select === undefined) {
      const { usingClause, returningClause } = as(query.ctequery, "DeleteStmt") ?? {};
      if (usingClause !== undefined && returningClause !== undefined) {
        needs.traits.add("varies"); // if several rows match, any of them is returned
      }
      written ??= readWrite(needs, query.ctequery, scope).shape;
      return closed(needs, written);
    }
    // Rows that nobody wants may lead to rows that somebody does.
    const shape = readQuery(needs, select, scope);
    return recursive ? closed(needs, shape) : shape;
  };
  return () => {
    if (isBeingRead) {
      return unknownShape;
    }
    isBeingRead = true;
    const shape = renamed(read(), query.aliascolnames);
    isBeingRead = false;
    return (query.search_clause ?? query.cycle_clause) === undefined ? shape : { ...shape, open: true };
  };
}

export function readWith(needs: Needs, clause: WithClause | undefined, outer: Scope): Scope {
  if (clause === undefined) {
    return outer;
  }
  const recursive = clause.recursive === true;
  const queries = new Map<string, () => Shape>();
  const scope = { ...within(outer, []), queries };
  const all = (clause.ctes ?? []).flatMap((node) => as(node, "CommonTableExpr") ?? []);
  for (const query of all) {
    needs.spend(queries.size / 10);
    const seen = recursive ? scope : { ...scope, queries: new Map(queries) };
    queries.set(query.ctename ?? "", withQuery(needs, query, seen, recursive));
  }
  // A write runs even if nothing uses its result.
  for (const { ctename = "" } of all.filter(({ ctequery }) => as(ctequery, "SelectStmt") === undefined)) {
    queries.get(ctename)?.();
  }
  return scope;
}

const isCut = ({ limitCount, limitOffset }: SelectStmt): boolean => (limitCount ?? limitOffset) !== undefined;

/** DISTINCT without ON has one empty node. */
const picksRows = (query: SelectStmt): boolean =>
  isCut(query) || query.distinctClause?.some((node) => Object.keys(node).length > 0) === true;

function readSetOperation(needs: Needs, query: SelectStmt, scope: Scope): Shape {
  const [left, right] = [
    readQuery(needs, query.larg ?? {}, scope),
    readQuery(needs, query.rarg ?? {}, scope),
  ];
  if (left.open || right.open) {
    return unknownShape;
  }
  const fields = left.fields.map(({ name, column: one }, at) => {
    const arms = allKnown([one, right.fields[at]?.column]);
    const column = resultOf(needs, arms);
    for (const into of column === undefined || isCut(query) ? [] : (arms ?? [])) {
      needs.flows.add({ into, from: [column as Column] });
    }
    return { name, column };
  });
  return { fields, open: false };
}

function readValues(needs: Needs, { valuesLists = [] }: SelectStmt, scope: Scope): Shape {
  const rows = valuesLists.map(itemsOf);
  readExpressions(needs, rows, scope);
  if (rows.some((row) => row.some(isStar))) {
    return unknownShape;
  }
  const fields = (rows[0] ?? []).map((_, at) => ({
    name: `column${at + 1}`,
    column: resultOf(
      needs,
      sourcesOf(
        rows.map((row) => row[at]),
        scope,
      ),
    ),
  }));
  return { fields, open: false };
}

/** GROUP BY takes a position, a column of FROM, or else a name of the result. */
function groupedBy(node: Node, scope: Scope, { outputs, open }: Outputs): Source | undefined {
  const position = as(node, "A_Const")?.ival?.ival;
  if (position !== undefined) {
    return open ? undefined : outputs[position - 1]?.value;
  }
  const [name, ...more] = namesOf(as(node, "ColumnRef")?.fields);
  const isOfResult = name !== undefined && more.length === 0 && fieldAtLevel(scope, name) === undefined;
  return isOfResult ? outputs.find((output) => output.name === name)?.value : sourceOf(node, scope);
}

/** Every group and every window has rows of only one value of this column. */
function keepsApart(
  column: Column,
  query: SelectStmt,
  windows: readonly WindowDef[],
  scope: Scope,
  outputs: Outputs,
): boolean {
  // A window that names another one has that one's partitions.
  const own = windows.filter(
    (window) =>
      window.refname === undefined &&
      (window.name === undefined || query.windowClause?.some((node) => as(node, "WindowDef") === window)),
  );
  return (
    (query.groupClause?.some((node) => groupedBy(node, scope, outputs) === column) ?? true) &&
    own.every(({ partitionClause = [] }) => partitionClause.some((node) => sourceOf(node, scope) === column))
  );
}

function locksOf({ lockingClause = [] }: SelectStmt): (name: string | undefined) => boolean {
  const exclusive = lockingClause
    .flatMap((node) => as(node, "LockingClause") ?? [])
    .filter(({ strength }) => strength === "LCS_FORUPDATE" || strength === "LCS_FORNOKEYUPDATE");
  return (name) =>
    exclusive.some(
      ({ lockedRels }) => lockedRels?.some((node) => as(node, "RangeVar")?.relname === name) ?? true,
    );
}

/** `locked`: FOR UPDATE of an outer query applies to all of it. */
export function readQuery(needs: Needs, query: SelectStmt, outer: Scope, locked = false): Shape {
  const { effects } = needs;
  const shape = needs.computedOnce(() => readLevel(needs, query, outer, locked));
  if (query.lockingClause !== undefined) {
    needs.noteEffect();
    needs.traits.add("locks");
  }
  // It may call functions for rows that nobody wants, or lock them.
  return needs.effects === effects ? shape : closed(needs, shape);
}

function readLevel(needs: Needs, query: SelectStmt, outer: Scope, locked: boolean): Shape {
  const level = readWith(needs, query.withClause, outer);
  if (picksRows(query)) {
    needs.traits.add("varies");
  }
  readExpressions(needs, [query.limitCount, query.limitOffset], level);
  if (query.larg !== undefined || query.valuesLists !== undefined) {
    const shape = (query.larg === undefined ? readValues : readSetOperation)(needs, query, level);
    readExpressions(
      needs,
      query.sortClause,
      within(level, [{ ranges: [{ name: undefined, shape: unknownShape }], shape: unknownShape }]),
    );
    return shape;
  }
  const first = needs.flows.next;
  const before = { ...needs.tables, keys: needs.keys.length };
  const scope = within(
    level,
    readFrom(needs, query.fromClause, { scope: level, locks: locked ? () => true : locksOf(query) }),
  );
  const locksAll = query.lockingClause?.some((node) => as(node, "LockingClause")?.lockedRels === undefined);
  const locksSharded = needs.tables.locked > before.locked || (locksAll && needs.keys.length > before.keys);
  if (locksSharded && needs.tables.placed > before.placed) {
    needs.traits.add("locks apart");
  }
  const span = [first, needs.flows.next] as const;
  const named = readCondition(needs, query.whereClause, scope, span);
  const { aggregates } = needs;
  const { targetList, groupClause, havingClause, windowClause, sortClause, distinctClause } = query;
  const rest = [targetList, groupClause, havingClause, windowClause, sortClause, distinctClause];
  const { windows } = readExpressions(needs, rest, scope);
  const isOneGroup =
    groupClause?.some((node) => as(node, "GroupingSet") !== undefined) ??
    (havingClause !== undefined || needs.aggregates > aggregates);
  if (query === needs.main) {
    needs[isOneGroup ? "namedInTotal" : "named"] = named;
  } else {
    needs.namedInside.push(...named);
  }
  const outputs = outputsOf(needs, targetList, scope);
  return shapeOf(
    needs,
    outputs,
    (column) =>
      inSpan(column, span) && !picksRows(query) && keepsApart(column, query, windows, scope, outputs),
  );
}
