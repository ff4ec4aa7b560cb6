/**
 * Writes through views. PostgreSQL rewrites them, so the planner reads what they become: a write of the table under a
 * simple view, the actions of a view's rules, or a read of the view whose rows go to an INSTEAD OF trigger.
 */
import type { Node, RangeVar, SelectStmt } from "libpg-query";
import { placingColumn, type Relation, type TableColumn, type View, type WriteCommand } from "../map.ts";
import { readCondition, readExpressions, type Span } from "./expressions.ts";
import { itemOf, renamed, type Scope, type Shape, within } from "./names.ts";
import { Needs, type Setting } from "./needs.ts";
import { outputsOf } from "./queries.ts";
import { as, namesOf } from "./tree.ts";

type Layer = { readonly view: View; readonly query: SelectStmt; readonly from: RangeVar };

/** What lies under a view that PostgreSQL can write by itself. */
export type Under = {
  /** The first relation that is no such view. Its columns have the defaults of the views above it. */
  readonly relation: Relation;
  readonly name: RangeVar;
  /** The innermost view comes first. */
  readonly layers: readonly Layer[];
  /** For each column of the outermost view: the column of `relation` that it shows. Undefined: it is computed. */
  readonly columns: ReadonlyMap<string, string | undefined>;
};

export const rulesFor = ({ writes }: View, commands: readonly WriteCommand[]) =>
  (writes?.rules ?? []).filter(({ event }) => commands.some((each) => event === `CMD_${each.toUpperCase()}`));

export const hasTriggerFor = ({ writes }: View, commands: readonly WriteCommand[]): boolean =>
  commands.some((each) => writes?.triggers.includes(each));

/** Undefined: the view isn't a selection from one relation. PostgreSQL itself refuses those with groups and the like. */
function layerOf(view: View): Layer | undefined {
  const { query } = view;
  const [first, second] = query?.fromClause ?? [];
  const from = as(first, "RangeVar");
  return query && from && second === undefined && query.withClause === undefined && !from.alias?.colnames
    ? { view, query, from }
    : undefined;
}

const shownBy = (target: Node | undefined): string | undefined =>
  namesOf(as(as(target, "ResTarget")?.val, "ColumnRef")?.fields).at(-1);

/** The default of a view's column takes the place of its table's. */
function withDefaults(relation: Relation, { view, query }: Layer, below: Under["columns"]): Relation {
  const own = view.columns.flatMap((column, at) =>
    column.default === undefined ? [] : [[below.get(shownBy(query.targetList?.[at]) ?? ""), column] as const],
  );
  const defaults = new Map(own);
  const columns = relation.columns.map((column) => {
    const other = defaults.get(column.name);
    return other === undefined ? column : { ...other, name: column.name, type: column.type };
  });
  return own.length === 0 ? relation : { ...relation, columns };
}

/** `commands`: what the statement does. Undefined: a trigger or a rule does some of that, or the view isn't simple. */
export function underView(
  view: View,
  commands: readonly WriteCommand[],
  setting: Setting,
): Under | undefined {
  const isRewritten = hasTriggerFor(view, commands) || rulesFor(view, commands).length > 0;
  const layer = view.writes === undefined || isRewritten ? undefined : layerOf(view);
  const next = layer && new Needs(setting).relation(layer.from, [])?.relation;
  if (layer === undefined || next === undefined) {
    return undefined;
  }
  const below = (next.kind === "view" ? underView(next, commands, setting) : undefined) ?? {
    relation: next,
    name: layer.from,
    layers: [],
    columns: new Map(next.columns.map(({ name }) => [name, name])),
  };
  const shown = (at: number) => below.columns.get(shownBy(layer.query.targetList?.[at]) ?? "");
  return {
    relation: withDefaults(below.relation, layer, below.columns),
    name: below.name,
    layers: [...below.layers, layer],
    columns: new Map(view.columns.map(({ name }, at) => [name, shown(at)])),
  };
}

/**
 * The rows of the table as the view shows them. `span`: the views' conditions are evaluated, and may limit these columns.
 * `isShown`: so are their computed columns, although no condition may need them.
 */
export function readLayers(
  needs: Needs,
  under: Under,
  table: Shape,
  span: Span | undefined,
  isShown: boolean,
): Shape {
  const outer: Scope = { items: [], searchPath: [] };
  return under.layers.reduce((shape, { view, query, from }, at) => {
    const scope = within(outer, [itemOf({ name: from.alias?.aliasname ?? from.relname, shape })]);
    void (span && readCondition(needs, query.whereClause, scope, span));
    void (
      (isShown || (span && at < under.layers.length - 1)) &&
      readExpressions(needs, query.targetList, scope)
    );
    const { outputs, open } = outputsOf(needs, query.targetList, scope);
    const fields = outputs.map(({ name, value }) => ({
      name,
      column: value?.kind === "column" ? value : undefined,
    }));
    const names = view.columns.map(({ name }) => ({ String: { sval: name } }));
    return renamed({ fields, open }, names);
  }, table);
}

/** The table with the columns of the view, if the view shows all those that the gateway may have to fill. */
function asTable(view: View, { relation, columns: names }: Under): Relation | undefined {
  const nameOf = (column: string | undefined) => [...names].find(([, each]) => each === column)?.[0];
  const columns = view.columns.map(({ name }): TableColumn => {
    const own = relation.columns.find((column) => column.name === names.get(name));
    return own !== undefined && nameOf(own.name) === name ? { ...own, name } : { name, type: null };
  });
  if (relation.kind !== "sharded") {
    const hides = relation.columns.some((each) => each.default === "volatile" && !nameOf(each.name));
    return relation.kind === "view" || (relation.kind === "reference" && hides)
      ? undefined
      : { ...relation, columns };
  }
  const placing = [...names].flatMap(([name, each]) => (each === placingColumn(relation) ? [name] : []));
  const ids = new Map([...(relation.ids ?? [])].map(([column, id]) => [nameOf(column) ?? "", id]));
  const [name, twice] = placing;
  return name === undefined || twice !== undefined
    ? undefined
    : { ...relation, columns, ids, ...(relation.follows === undefined ? { key: name } : { follows: name }) };
}

/** What gets the rows of an INSERT, with the columns that the statement sees. `name`: of the table that stores them. */
export function insertedTable(
  name: RangeVar = {},
  setting: Setting,
): { readonly table: Relation | undefined; readonly name: RangeVar } {
  const table = new Needs(setting).relation(name, setting.searchPath)?.relation;
  const under = table?.kind === "view" ? underView(table, ["insert"], setting) : undefined;
  return table?.kind === "view" && under !== undefined
    ? { table: asTable(table, under) ?? table, name: under.name }
    : { table, name };
}
