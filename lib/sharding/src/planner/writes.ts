/** INSERT, UPDATE, DELETE and MERGE. */
import type {
  ColumnRef,
  DeleteStmt,
  InsertStmt,
  MergeStmt,
  Node,
  RangeVar,
  ReturningClause,
  UpdateStmt,
} from "libpg-query";
import { placingColumn, type Relation, type ShardedTable } from "../map.ts";
import { firesInOrder } from "../texts/runs.ts";
import { readCondition, readExpressions, type Span } from "./expressions.ts";
import { type Column, noParent, nullConstant, type Source } from "./flows.ts";
import { readFrom, readItem, readRelation } from "./from.ts";
import { type Item, itemOf, type Scope, type Shape, unknownShape, within } from "./names.ts";
import { Needs, Refused } from "./needs.ts";
import { outputsOf, readQuery, readWith, shapeOf } from "./queries.ts";
import { as, isStar, itemsOf, namesOf, walk } from "./tree.ts";
import { allKnown, sourceOf } from "./values.ts";

/** The key of a row of VALUES. Undefined: it is computed. */
export type RowKey = Source | "default" | undefined;

export type Write = {
  /** Of RETURNING. */
  readonly shape: Shape;
  /**
   * The key of the sharded table's rows that it changes or makes, and how it could be spread over shards. "merge": it
   * changes rows and makes others.
   */
  readonly spread?: { readonly key: Column } & (
    | { readonly by: "table" | "merge" }
    | { readonly by: "query"; readonly isOrdered: boolean }
    | { readonly by: "rows"; readonly rows: readonly RowKey[] }
  );
};

type Target = {
  readonly name: string;
  /** What the statement calls it. */
  readonly alias: string;
  readonly relation: Relation | undefined;
  readonly sharded: ShardedTable | undefined;
};

const noLocks = (): boolean => false;

function targetOf(needs: Needs, table: RangeVar = {}, scope: Scope): Target {
  const name = table.relname ?? "";
  const relation = needs.relation(table, scope.searchPath)?.relation;
  if (relation === undefined) {
    needs.atHome(name);
  } else if (relation.kind === "view") {
    const own = new Needs(needs.setting);
    readRelation(own, name, relation, false);
    if (own.keys.length > 0 || own.traits.has("reads reference")) {
      throw new Refused("through_view", name);
    }
  }
  needs.written.push({ name, relation });
  return {
    name,
    alias: table.alias?.aliasname ?? name,
    relation,
    sharded: relation?.kind === "sharded" ? relation : undefined,
  };
}

function readTarget(
  needs: Needs,
  { name, alias, relation, sharded }: Target,
): { item: Item; key: Column | undefined } {
  const shape = relation === undefined ? unknownShape : readRelation(needs, name, relation, false);
  return { item: itemOf({ name: alias, shape }), key: sharded && needs.keys.at(-1)?.column };
}

/** Its rows after the write. Of their values only the key is known, and whose their ids are: triggers may change the others. */
function afterwards(
  needs: Needs,
  { alias, relation, sharded }: Target,
  keys: readonly (Column | undefined)[],
  withIds = false,
): Item {
  const from = allKnown(keys);
  const column = sharded && from && needs.flows.madeOf(sharded.group.type, from);
  const fields = relation?.columns.map(({ name, type }) => {
    const id = withIds && needs.setting.withoutIds !== true ? sharded?.ids?.get(name) : undefined;
    const ofId = column && id !== undefined ? needs.flows.column(type, { id, key: column }) : undefined;
    return { name, column: name === sharded?.key ? column : ofId };
  });
  return itemOf({ name: alias, shape: fields === undefined ? unknownShape : { fields, open: false } });
}

function readReturning(needs: Needs, clause: ReturningClause | undefined, scope: Scope): Shape {
  readExpressions(needs, clause?.exprs, scope);
  return shapeOf(needs, outputsOf(needs, clause?.exprs, scope));
}

export const isDefault = (node: Node | undefined): boolean =>
  node === undefined || as(node, "SetToDefault") !== undefined;

function noteDefault(needs: Needs, { relation }: Target, name: string | undefined): void {
  if (relation?.columns.some((column) => column.name === name && column.default === "volatile") === true) {
    needs.traits.add("varies");
  }
}

/** SET. Returns the new key, if it is given one. `isKept`: a shard refuses another one than the row has. */
function readAssignments(
  needs: Needs,
  target: Target,
  list: readonly Node[] = [],
  scope: Scope,
  isKept = false,
): Column[] {
  readExpressions(needs, list, scope);
  const { sharded, name: table } = target;
  return list.flatMap((node) => {
    const { name, val } = as(node, "ResTarget") ?? {};
    const several = as(val, "MultiAssignRef");
    const row = as(several?.source, "RowExpr")?.args;
    const value = row === undefined || row.some(isStar) ? val : row[(several?.colno ?? 0) - 1];
    if (isDefault(value) || row?.some(isStar) === true) {
      noteDefault(needs, target, name);
    }
    if (isKept && name === sharded?.key) {
      needs.assignedKey = sourceOf(value, scope);
      return [];
    }
    return sharded === undefined || name !== sharded.key
      ? []
      : [needs.newKey(sharded.group, allKnown([sourceOf(value, scope)]), { id: "key_changes", name: table })];
  });
}

const columnsOf = ({ relation }: Target, listed: readonly Node[] | undefined): (string | undefined)[] =>
  listed?.map((node) => as(node, "ResTarget")?.name) ?? relation?.columns.map(({ name }) => name) ?? [];

/** A key without a default is NULL, which every shard refuses. A column that follows may be NULL. */
function defaultKey(table: ShardedTable): RowKey {
  const { columns, follows } = table;
  const hasDefault = columns.some((each) => each.name === placingColumn(table) && each.default !== undefined);
  return !hasDefault ? keyFor(table, nullConstant) : follows === undefined ? "default" : undefined;
}

/** Of a new row with this value in its placing column. One that follows has the key of the row that the value is from. */
function keyFor(table: ShardedTable | undefined, value: Source | undefined): Source | undefined {
  if (table?.follows === undefined) {
    return value;
  }
  if (value === nullConstant) {
    return noParent;
  }
  const owner = value?.kind === "column" ? value.owner : undefined;
  return owner?.id === table.ids?.get(table.follows) ? owner?.key : undefined;
}

/** Returns its key. */
function readRow(
  needs: Needs,
  target: Target,
  columns: readonly (string | undefined)[],
  row: readonly Node[],
  scope: Scope,
): RowKey {
  readExpressions(needs, row, scope);
  const valueFor = (name: string): Node | undefined => row[columns.indexOf(name)];
  const shifted = row.some(isStar);
  for (const { name } of target.relation?.columns ?? []) {
    if (shifted || isDefault(valueFor(name))) {
      noteDefault(needs, target, name);
    }
  }
  const { sharded } = target;
  if (sharded === undefined || shifted) {
    return undefined;
  }
  const value = valueFor(placingColumn(sharded));
  return isDefault(value) ? defaultKey(sharded) : keyFor(sharded, sourceOf(value, scope));
}

function newRows(needs: Needs, { sharded, name }: Target, keys: readonly RowKey[]): Column | undefined {
  const from = allKnown(keys.map((key) => (key === "default" ? undefined : key)));
  return sharded && needs.newKey(sharded.group, from, { id: "key_unknown", name });
}

/** Undefined: it is a query. */
export function rowsOf({ selectStmt }: InsertStmt): Node[][] | undefined {
  const { valuesLists, withClause, sortClause, limitCount, limitOffset } = as(selectStmt, "SelectStmt") ?? {};
  const plain = (withClause ?? sortClause ?? limitCount ?? limitOffset) === undefined;
  return selectStmt === undefined ? [[]] : plain ? valuesLists?.map(itemsOf) : undefined;
}

function keyOfQuery(needs: Needs, insert: InsertStmt, target: Target, scope: Scope): RowKey {
  const { fields, open } = readQuery(needs, as(insert.selectStmt, "SelectStmt") ?? {}, scope);
  const given = columnsOf(target, insert.cols).slice(
    0,
    open && insert.cols !== undefined ? undefined : fields.length,
  );
  for (const { name } of target.relation?.columns.filter((column) => !given.includes(column.name)) ?? []) {
    noteDefault(needs, target, name);
  }
  const { sharded } = target;
  return open ? undefined : keyFor(sharded, fields[given.indexOf(sharded && placingColumn(sharded))]?.column);
}

function readInsert(needs: Needs, insert: InsertStmt, scope: Scope): Write {
  const target = targetOf(needs, insert.relation, scope);
  if (target.sharded === undefined) {
    readTarget(needs, target);
  }
  const columns = columnsOf(target, insert.cols);
  readExpressions(needs, insert.cols, scope); // their subscripts
  const rows = rowsOf(insert)?.map((row) => readRow(needs, target, columns, row, scope));
  const given = rows ?? [keyOfQuery(needs, insert, target, scope)];
  // OVERRIDING USER VALUE takes the default of an identity column in place of what is given.
  const overridden = insert.override === "OVERRIDING_USER_VALUE";
  // Of rows that conflict, the first is kept, and each copy of a reference table has its own order.
  const byOrder =
    insert.onConflictClause !== undefined && needs.traits.has("reads reference") && rows === undefined;
  if (overridden || (byOrder && target.relation?.kind === "reference")) {
    needs.traits.add("varies");
  }
  const key = newRows(needs, target, overridden ? [undefined] : given);
  const { targetList, whereClause, infer } = insert.onConflictClause ?? {};
  const proposed = afterwards(needs, { ...target, alias: "excluded" }, [key]);
  const conflict = within(scope, [afterwards(needs, target, [key]), proposed]);
  readExpressions(needs, [whereClause, infer], conflict);
  const changed = readAssignments(needs, target, targetList, conflict);
  const shape = readReturning(
    needs,
    insert.returningClause,
    within(scope, [afterwards(needs, target, [key, ...changed], true)]),
  );
  // Shards that each insert their own rows of a query would lose its order.
  const isOrdered =
    as(insert.selectStmt, "SelectStmt")?.sortClause !== undefined &&
    (firesInOrder(target.relation, insert.onConflictClause) || target.sharded?.sortedOn !== undefined);
  if (key === undefined || overridden) {
    return { shape };
  }
  return { shape, spread: rows === undefined ? { by: "query", key, isOrdered } : { by: "rows", key, rows } };
}

function readChange(needs: Needs, change: UpdateStmt & DeleteStmt, scope: Scope): Write {
  const target = targetOf(needs, change.relation, scope);
  const first = needs.flows.next;
  const { item, key } = readTarget(needs, target);
  const others = readFrom(needs, change.fromClause ?? change.usingClause, { scope, locks: noLocks });
  if (change.fromClause !== undefined && target.relation?.kind === "reference") {
    needs.traits.add("varies"); // if several rows match, any of them is taken
  }
  const level = within(scope, [item, ...others]);
  const named = readCondition(needs, change.whereClause, level, [first, needs.flows.next]);
  if (change === needs.main) {
    needs.named = named;
  }
  const changed = readAssignments(needs, target, change.targetList, level, target.sharded?.keepsKey);
  const shape = readReturning(
    needs,
    change.returningClause,
    within(scope, [afterwards(needs, target, [key, ...changed]), ...others]),
  );
  return key === undefined ? { shape } : { shape, spread: { by: "table", key } };
}

function readMerge(needs: Needs, merge: MergeStmt, scope: Scope): Write {
  const target = targetOf(needs, merge.relation, scope);
  const first = needs.flows.next;
  const source = readItem(needs, merge.sourceRelation, { scope, before: [], locks: noLocks });
  const middle = needs.flows.next;
  const { item, key } = readTarget(needs, target);
  const actions = (merge.mergeWhenClauses ?? []).flatMap((node) => as(node, "MergeWhenClause") ?? []);
  // It is an outer join that preserves each side whose unmatched rows have an action.
  const has = (kind: string): boolean =>
    actions.some(({ matchKind }) => matchKind === `MERGE_WHEN_NOT_MATCHED_BY_${kind}`);
  const span: Span = [has("TARGET") ? middle : first, has("SOURCE") ? middle : needs.flows.next];
  readCondition(needs, merge.joinCondition, within(scope, [source, item]), span);
  const keys = actions.flatMap(({ matchKind, commandType, condition, targetList, values = [], override }) => {
    const seen =
      matchKind === "MERGE_WHEN_MATCHED"
        ? [source, item]
        : [matchKind === "MERGE_WHEN_NOT_MATCHED_BY_SOURCE" ? item : source];
    const level = within(scope, seen);
    readExpressions(needs, condition, level);
    if (commandType !== "CMD_INSERT") {
      return readAssignments(needs, target, targetList, level, target.sharded?.keepsKey);
    }
    readExpressions(needs, targetList, level);
    const given = readRow(needs, target, columnsOf(target, targetList), values, level);
    const overridden = override === "OVERRIDING_USER_VALUE";
    if (overridden) {
      needs.traits.add("varies");
    }
    return [newRows(needs, target, [overridden ? undefined : given])];
  });
  const shape = readReturning(
    needs,
    merge.returningClause,
    within(scope, [source, afterwards(needs, target, [key, ...keys])]),
  );
  return key === undefined ? { shape } : { shape, spread: { by: has("TARGET") ? "merge" : "table", key } };
}

/** In RETURNING, each row has the xmin of the shard that writes it. The client gets a reference table's rows from home. */
function noteReturnedVersions(
  needs: Needs,
  { relation, returningClause }: Pick<InsertStmt, "relation" | "returningClause"> = {},
): void {
  const own = ["xmin", `${relation?.alias?.aliasname ?? relation?.relname},xmin`];
  walk(returningClause?.exprs, (field, value) => {
    if (field === "ColumnRef" && own.includes(String(namesOf((value as ColumnRef).fields)))) {
      needs.onlyShown.add(value);
    }
    return field !== "SelectStmt";
  });
}

export function readWrite(needs: Needs, node: Node | undefined, outer: Scope, isMain = false): Write {
  const [insert, merge] = [as(node, "InsertStmt"), as(node, "MergeStmt")];
  const change = as(node, "UpdateStmt") ?? as(node, "DeleteStmt");
  const scope = readWith(needs, (insert ?? merge ?? change)?.withClause, outer);
  const own = needs.written.length;
  if (isMain) {
    noteReturnedVersions(needs, insert ?? merge ?? change);
  }
  const write = insert
    ? readInsert(needs, insert, scope)
    : merge
      ? readMerge(needs, merge, scope)
      : readChange(needs, change ?? {}, scope);
  Object.assign(needs.written[own] ?? {}, isMain && { isMain });
  return write;
}
