/**
 * An INSERT that can't run as it is written: its keys are computed, its query is on another shard than its table, or each
 * copy of a reference table would compute other values. One shard computes first, and the others get its values.
 */
import type { FuncCall, InsertStmt, Node } from "libpg-query";
import { isTimeType } from "../key-times.ts";
import { placingColumn, type Relation } from "../map.ts";
import type { ShardPlan } from "../plans.ts";
import type { Refusal } from "../refusals.ts";
import { Needs, type Setting } from "./needs.ts";
import { as, isStar, namesOf, walk } from "./tree.ts";
import { insertedTable } from "./views.ts";
import { isDefault, rowsOf } from "./writes.ts";

type Planner = (node: Node) => ShardPlan;

const nothing: Node = { A_Const: { isnull: true } };

/** Of the names with `pg_`, too many to list return sets. */
const builtInSets =
  /^(generate_(series|subscripts)|unnest|regexp_(matches|split_to_table)|string_to_table|jsonb?_(array_elements|each|object_keys|(populate|to)_recordset)(_text)?|jsonb_path_query(_tz)?|ts_(debug|parse|stat|token_type)|aclexplode|txid_snapshot_xip|pg_.*)$/;

/** A single row of VALUES may become several. The map doesn't say which of the user's functions return sets. */
function mayMultiply(rows: readonly Node[][] | undefined, setting: Setting): boolean {
  const maySet = (names: readonly string[]): boolean =>
    builtInSets.test(names.at(-1) ?? "") ||
    (names.at(-2) ?? "pg_catalog") !== "pg_catalog" ||
    new Needs(setting).routines(names, setting.searchPath).some(({ schema }) => schema !== "pg_catalog");
  let found = false;
  walk(rows?.length === 1 ? rows : [], (field, value) => {
    found ||= field === "FuncCall" && maySet(namesOf((value as FuncCall).funcname));
    // (value).f may be f(value).
    found ||= field === "indirection" && namesOf(value as Node[]).some((name) => maySet([name]));
    return true;
  });
  return found;
}

/** `rows`: they have a value for each column. */
function withRows(insert: InsertStmt, rows: Node[][]): Node {
  const { cols: _, withClause: __, ...own } = insert;
  const valuesLists = rows.map((items) => ({ List: { items } }));
  return { InsertStmt: { ...own, selectStmt: { SelectStmt: { valuesLists } } } };
}

/** Whether the table's shards can run the statement with these rows. */
function restFits(insert: InsertStmt, table: Relation, rows: Node[][], plan: Planner): boolean {
  const rest = plan(withRows(insert, rows));
  if (table.kind === "sharded") {
    return rest.kind === "one" && rest.otherwise.kind === "rows";
  }
  return rest.kind === (table.kind === "reference" ? "everywhere" : "place");
}

function hasSubquery(trees: unknown): boolean {
  let found = false;
  walk(trees, (field) => {
    found ||= field === "SelectStmt";
    return true;
  });
  return found;
}

const selectOf = (values: readonly (Node | undefined)[]): Node => ({
  SelectStmt: {
    targetList: values.flatMap((val) =>
      val === undefined || isDefault(val) ? [] : [{ ResTarget: { val } }],
    ),
  },
});

function computed(
  insert: InsertStmt,
  refusal: Refusal,
  setting: Setting,
  plan: Planner,
): ShardPlan | undefined {
  const table = insertedTable(insert.relation, setting).table;
  const { cols, withClause, onConflictClause, returningClause } = insert;
  const rows = rowsOf(insert);
  const isPlain =
    insert.override !== "OVERRIDING_USER_VALUE" &&
    !cols?.some((node) => as(node, "ResTarget")?.indirection !== undefined) &&
    !rows?.some((row) => row.some(isStar)) &&
    !withClause?.ctes?.some(
      (node) => as(as(node, "CommonTableExpr")?.ctequery, "SelectStmt") === undefined,
    ) &&
    !(withClause !== undefined && hasSubquery([onConflictClause, returningClause]));
  if (table === undefined || table.kind === "view" || !isPlain) {
    return undefined;
  }
  const from = (form: "values" | "query", query: Node): ShardPlan | undefined => {
    const fromClause = [{ RangeSubselect: { subquery: query } }];
    const source = plan({ SelectStmt: { fromClause, ...(withClause && { withClause }) } });
    return /^(any|place|one|gather)$/.test(source.kind)
      ? { kind: "computed", form, source, refusal }
      : undefined;
  };
  if (
    rows !== undefined &&
    table.kind !== "single" &&
    withClause === undefined &&
    !mayMultiply(rows, setting)
  ) {
    const names = (cols ?? []).map((node) => as(node, "ResTarget")?.name);
    const valueIn = (row: readonly Node[], at: number) =>
      row[cols === undefined ? at : names.indexOf(table.columns[at]?.name)];
    const key = table.columns.findIndex(
      ({ name }) => table.kind === "sharded" && name === placingColumn(table),
    );
    const others = rows.map((row) =>
      table.columns.map((_, at) =>
        at === key || isDefault(valueIn(row, at)) ? nothing : (valueIn(row, at) as Node),
      ),
    );
    if (restFits(insert, table, others, plan)) {
      return from("values", selectOf(key < 0 ? [] : rows.map((row) => valueIn(row, key))));
    }
  }
  if ((rows?.length ?? 1) > 1 || !restFits(insert, table, [table.columns.map(() => nothing)], plan)) {
    return undefined;
  }
  return from("query", rows === undefined ? (insert.selectStmt as Node) : selectOf(rows[0] ?? []));
}

/** `first`: the plan of the statement as it is written. `plan` plans the parts. */
export function orComputed(first: ShardPlan, insert: InsertStmt, setting: Setting, plan: Planner): ShardPlan {
  switch (first.kind) {
    case "one":
      return { ...first, otherwise: orComputed(first.otherwise, insert, setting, plan) };
    case "gather":
      return first.otherwise
        ? { ...first, otherwise: orComputed(first.otherwise, insert, setting, plan) }
        : first;
    case "refused":
      return computed(insert, first.refusal, setting, plan) ?? first;
    case "rows": {
      const otherwise = () => orComputed({ kind: "refused", refusal: first.unknown }, insert, setting, plan);
      const table = insertedTable(insert.relation, setting).table;
      // The text of a time depends on settings.
      if (table?.kind === "sharded" && isTimeType(table.group.type)) {
        return first.keys.includes("default") ? otherwise() : { ...first, otherwise: otherwise() };
      }
      // One key would be drawn for all rows.
      if (first.keys[0] === "default" && mayMultiply(rowsOf(insert), setting)) {
        return otherwise();
      }
      const mayCut = table?.kind === "sharded" && [...(table.group.domains?.values() ?? [])].includes(0);
      return mayCut === true ? { ...first, otherwise: otherwise() } : first;
    }
    default:
      return first;
  }
}

/**
 * A SELECT whose first WITH query inserts VALUES into a reference table, as the usual "get or create" does. With the
 * defaults in its text, each copy can run the whole statement, and so its rest doesn't see the new rows.
 */
export function orComputedInWith(first: ShardPlan, node: Node, setting: Setting, plan: Planner): ShardPlan {
  const query = as(node, "SelectStmt");
  const [head, ...others] = query?.withClause?.recursive === true ? [] : (query?.withClause?.ctes ?? []);
  const named = as(head, "CommonTableExpr");
  const insert = as(named?.ctequery, "InsertStmt");
  if (first.kind !== "refused" || insert?.selectStmt === undefined) {
    return first;
  }
  const { table } = insertedTable(insert.relation, setting);
  const own = table?.kind === "reference" ? computed(insert, first.refusal, setting, plan) : undefined;
  if (table === undefined || own?.kind !== "computed" || own.form !== "values") {
    return first;
  }
  const ctequery = withRows(insert, [table.columns.map(() => nothing)]);
  const ctes = [{ CommonTableExpr: { ...named, ctequery } }, ...others];
  return plan({ SelectStmt: { ...query, withClause: { ctes } } }).kind === "everywhere"
    ? { ...own, isInWith: true }
    : first;
}
