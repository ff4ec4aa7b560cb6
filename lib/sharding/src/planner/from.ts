/** Tables, views, subqueries and joins in FROM. */
import type { Alias, JoinExpr, Node, RangeVar } from "libpg-query";
import type { Relation } from "../map.ts";
import { equal } from "./conditions.ts";
import { inSpan, readCondition, readExpressions, type Span } from "./expressions.ts";
import type { Column } from "./flows.ts";
import {
  concatenated,
  type Field,
  fieldNamed,
  hasUnknownNames,
  type Item,
  itemOf,
  queryNamed,
  renamed,
  type Scope,
  type Shape,
  unknownShape,
  within,
} from "./names.ts";
import { type Needs, Refused } from "./needs.ts";
import { readQuery } from "./queries.ts";
import { as, namesOf } from "./tree.ts";

export type Place = {
  /** The query's level, without its own FROM. */
  readonly scope: Scope;
  /** What LATERAL sees. */
  readonly before: readonly Item[];
  /** Whether FOR UPDATE applies to the range of this name. */
  readonly locks: (name: string | undefined) => boolean;
};

/** `key`: of a sharded table's rows. */
function shapeOfTable(
  { flows, setting }: Needs,
  table: string,
  relation: Relation,
  key: Column | undefined,
): Shape {
  const sharded = relation.kind === "sharded" ? relation : undefined;
  const fields = relation.columns.map(({ name, type }) => {
    const id = setting.withoutIds === true ? undefined : sharded?.ids?.get(name);
    const owner = key && id ? { id, key, stored: { table, column: name } } : undefined;
    return { name, column: name === sharded?.key ? key : flows.column(type, owner) };
  });
  return { fields, open: false, isCopy: relation.kind === "reference" };
}

/** Notes what is needed to read its rows. `own`: its own name, if the statement names a view above it. */
export function readRelation(
  needs: Needs,
  name: string,
  relation: Relation,
  locked: boolean,
  own = name,
): Shape {
  if (relation.kind === "view") {
    const { query } = relation;
    if (query === undefined) {
      throw new Refused("too_complex", `the view ${name}`);
    }
    const shape = readQuery(needs, query, { items: [], searchPath: [] }, locked);
    return renamed(
      shape,
      relation.columns.map((column) => ({ String: { sval: column.name } })),
    );
  }
  needs.read.add(name);
  let column: Column | undefined;
  if (relation.kind === "sharded") {
    column = needs.flows.column(relation.group.type);
    needs.keys.push({ group: relation.group, column, otherwise: { id: "several_shards", name } });
    void (relation.keyMayBeNull && needs.flows.nullableKeys.add(column));
    needs.applyPolicies(relation, column);
    needs.tables.locked += Number(locked);
  } else if (relation.kind === "single") {
    needs.places.set(relation.place, name);
    needs.tables.placed += Number(locked);
  } else if (locked) {
    needs.lockedCopy = name;
    needs.tables.placed += 1;
  } else {
    needs.traits.add("reads reference");
  }
  return shapeOfTable(needs, own, relation, column);
}

const aliased = (shape: Shape, alias: Alias | undefined, name?: string): Item =>
  itemOf({ name: alias?.aliasname ?? name, shape: renamed(shape, alias?.colnames) });

function readTable(needs: Needs, table: RangeVar, { scope, locks }: Place): Item {
  const { schemaname, relname = "", alias } = table;
  needs.spend(200);
  const query = schemaname === undefined ? queryNamed(scope, relname) : undefined;
  if (query !== undefined) {
    return aliased(query(), alias, relname);
  }
  const found = needs.relation(table, scope.searchPath);
  if (found === undefined) {
    needs.atHome(relname);
    return aliased(unknownShape, alias, relname);
  }
  const shape = readRelation(needs, relname, found.relation, locks(alias?.aliasname ?? relname));
  return alias === undefined ? itemOf({ name: relname, schema: found.schema, shape }) : aliased(shape, alias);
}

/** The fields of USING come first, and stand for those of both sides. */
function merged(
  join: JoinExpr,
  left: Shape,
  right: Shape,
): { pairs: (Field | undefined)[][]; using: Shape; shape: Shape } {
  const common = left.fields.flatMap(({ name }) =>
    name !== undefined && fieldNamed(right, name) ? [name] : [],
  );
  const names = join.isNatural === true ? common : namesOf(join.usingClause);
  const pairs = names.map((name) => [fieldNamed(left, name), fieldNamed(right, name)]);
  const fields = pairs.map(([one, other], at): Field => {
    // With different types it is a cast of one side, and in a full join it is either side. Constants may have any type.
    const type = one?.column?.type;
    const isOneSide = type === other?.column?.type && type !== "constant" && join.jointype !== "JOIN_FULL";
    return {
      name: names[at],
      column: isOneSide ? (join.jointype === "JOIN_RIGHT" ? other : one)?.column : undefined,
    };
  });
  const using = { fields, open: false };
  if (join.isNatural === true && (hasUnknownNames(left) || hasUnknownNames(right))) {
    return { pairs, using, shape: unknownShape };
  }
  const { fields: both, open } = concatenated([left, right]);
  const rest = both.filter(({ name }) => name === undefined || !names.includes(name));
  return {
    pairs,
    using,
    shape: { fields: [...fields, ...rest], open: open || pairs.flat().includes(undefined) },
  };
}

function readJoin(needs: Needs, join: JoinExpr, place: Place): Item {
  const { flows } = needs;
  const first = flows.next;
  const left = readItem(needs, join.larg, place);
  const middle = flows.next;
  const right = readItem(needs, join.rarg, { ...place, before: [...place.before, left] });
  const spans: Record<string, Span> = {
    JOIN_INNER: [first, flows.next],
    JOIN_LEFT: [middle, flows.next],
    JOIN_RIGHT: [first, middle],
  };
  const span = spans[join.jointype ?? ""] ?? [0, 0];
  readCondition(needs, join.quals, within(place.scope, [left, right]), span);
  needs.spend(left.shape.fields.length + right.shape.fields.length);
  const { pairs, using, shape } = merged(join, left.shape, right.shape);
  for (const flow of pairs.flatMap(([one, other]) => equal(one?.column, other?.column))) {
    if (inSpan(flow.into, span)) {
      flows.add(flow);
    }
  }
  const optional: Span = join.jointype === "JOIN_FULL" ? [first, flows.next] : span;
  for (const key of join.jointype === "JOIN_INNER" ? [] : flows.nullableKeys) {
    void (inSpan(key, optional) && flows.nullableKeys.delete(key));
  }
  if (join.alias !== undefined) {
    return aliased(shape, join.alias);
  }
  const named =
    join.join_using_alias === undefined ? [] : [{ name: join.join_using_alias.aliasname, shape: using }];
  return { ranges: [...left.ranges, ...right.ranges, ...named], shape };
}

export function readItem(needs: Needs, node: Node | undefined, place: Place): Item {
  const table = as(node, "RangeVar");
  if (table !== undefined) {
    return readTable(needs, table, place);
  }
  const join = as(node, "JoinExpr");
  if (join !== undefined) {
    return readJoin(needs, join, place);
  }
  const lateral = within(place.scope, place.before);
  const subquery = as(node, "RangeSubselect");
  if (subquery !== undefined) {
    const { alias } = subquery;
    const scope = subquery.lateral === true ? lateral : place.scope;
    const shape = readQuery(
      needs,
      as(subquery.subquery, "SelectStmt") ?? {},
      scope,
      place.locks(alias?.aliasname),
    );
    return alias === undefined ? { ranges: [], shape } : aliased(shape, alias);
  }
  const sample = as(node, "RangeTableSample");
  if (sample !== undefined) {
    readExpressions(needs, [sample.args, sample.repeatable], lateral);
    return needs.computedOnce(() => {
      needs.traits.add("varies");
      return readItem(needs, sample.relation, place);
    });
  }
  needs.computedOnce(() => readExpressions(needs, node, lateral));
  const { alias } = as(node, "RangeFunction") ?? as(node, "RangeTableFunc") ?? as(node, "JsonTable") ?? {};
  return aliased(unknownShape, alias);
}

export function readFrom(
  needs: Needs,
  nodes: readonly Node[] | undefined,
  place: Omit<Place, "before">,
): Item[] {
  const items: Item[] = [];
  for (const node of nodes ?? []) {
    items.push(readItem(needs, node, { ...place, before: [...items] }));
  }
  return items;
}
