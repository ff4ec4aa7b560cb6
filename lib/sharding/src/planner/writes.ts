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
import { placingColumn, type Relation, type ShardedTable, type View, type WriteCommand } from "../map.ts";
import { firesInOrder, runsSql } from "../texts/runs.ts";
import { readCondition, readExpressions, type Span } from "./expressions.ts";
import { type Column, nullConstant, nullKey, type Source } from "./flows.ts";
import { readFrom, readItem, readRelation } from "./from.ts";
import { type Item, itemOf, type Scope, type Shape, unknownShape, within } from "./names.ts";
import { Needs, Refused } from "./needs.ts";
import { outputsOf, readQuery, readWith, shapeOf } from "./queries.ts";
import { ctidsOfBatch, returnedTableNames } from "./system-columns.ts";
import { as, isStar, itemsOf, namesOf, walk } from "./tree.ts";
import { allKnown, sourceOf } from "./values.ts";
import { hasTriggerFor, readLayers, rulesFor, type Under, underView } from "./views.ts";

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
  /** What is written in the end. If a trigger or rules write it, that is a view. */
  readonly relation: Relation | undefined;
  readonly sharded: ShardedTable | undefined;
  /** The statement names a view above `relation`. */
  readonly under?: Under | undefined;
  /** `relation` is this view, which uses more than single tables. */
  readonly rewritten?: View | undefined;
};

const noLocks = (): boolean => false;

/** A view of single tables is written where they are, whatever PostgreSQL makes of that. */
function hasOnePlace({ setting }: Needs, name: string, view: View): boolean {
  const own = new Needs(setting);
  readRelation(own, name, view, false);
  return own.keys.length === 0 && !own.traits.has("reads reference");
}

function targetOf(
  needs: Needs,
  table: RangeVar = {},
  scope: Scope,
  commands: readonly WriteCommand[],
): Target {
  const name = table.relname ?? "";
  const named = needs.relation(table, scope.searchPath)?.relation;
  const view = named?.kind === "view" && !hasOnePlace(needs, name, named) ? named : undefined;
  const under = view && underView(view, commands, needs.setting);
  const relation = under?.relation ?? named;
  const rewritten = view !== undefined && relation?.kind === "view" ? relation : undefined;
  if (relation === undefined) {
    needs.atHome(name);
  }
  if (view !== undefined && view.writes === undefined) {
    throw new Refused("through_view", name);
  }
  if (rewritten !== undefined) {
    needs.traits.add("rewritten");
  }
  needs.written.push({ name, relation });
  const sharded = relation?.kind === "sharded" ? relation : undefined;
  return { name, alias: table.alias?.aliasname ?? name, relation, sharded, under, rewritten };
}

/** The column of `relation` that the statement means by this name. */
const storedAs = ({ under }: Target, name: string | undefined): string | undefined =>
  under === undefined ? name : under.columns.get(name ?? "");

/** `stored`: the same rows, with the columns of `relation`. */
function readTarget(needs: Needs, target: Target): { item: Item; key: Column | undefined; stored: Shape } {
  const { name, alias, relation, sharded, under, rewritten } = target;
  const [first, keys] = [needs.flows.next, needs.keys.length];
  const stored =
    relation === undefined ? unknownShape : readRelation(needs, name, relation, false, under?.name.relname);
  const key = sharded && needs.keys.at(-1)?.column;
  if (rewritten !== undefined) {
    // Without a key, a trigger or a rule could write rows of any shard.
    const own = needs.keys
      .splice(keys)
      .map((each) => ({ ...each, otherwise: { id: "through_view", name } as const }));
    if (own.length === 0) {
      throw new Refused("through_view", name);
    }
    needs.keys.push(...own);
  }
  const before = needs.keys.length + needs.tables.placed;
  const shape =
    under === undefined ? stored : readLayers(needs, under, stored, [first, needs.flows.next], true);
  // PostgreSQL puts the conditions of a security barrier among the table's policies. A shard fetches no rows for those,
  // and doesn't look at which policies apply to their tables.
  const hasBarrier = under?.layers.some(({ view }) => view.writes?.barrier) === true;
  if (hasBarrier && needs.keys.length + needs.tables.placed > before) {
    if (needs.setting.pinned !== undefined) {
      throw new Refused("through_view", name);
    }
    needs.traits.add("rewritten");
  }
  return { item: itemOf({ name: alias, shape }), key, stored };
}

/** Its rows after the write. Of their values only the key is known, and whose their ids are: triggers may change the others. */
function writtenRows(
  needs: Needs,
  { relation, sharded }: Target,
  keys: readonly (Column | undefined)[],
  withIds: boolean,
): Shape {
  const from = allKnown(keys);
  const column = sharded && from && needs.flows.madeOf(sharded.group.type, from);
  const fields = relation?.columns.map(({ name, type }) => {
    const id = withIds && needs.setting.withoutIds !== true ? sharded?.ids?.get(name) : undefined;
    const ofId = column && id !== undefined ? needs.flows.column(type, { id, key: column }) : undefined;
    return { name, column: name === sharded?.key ? column : ofId };
  });
  return fields === undefined ? unknownShape : { fields, open: false };
}

/** The same as the statement sees them. `user`: the clause that may use them, if the statement has it. */
function afterwards(
  needs: Needs,
  target: Target,
  keys: readonly (Column | undefined)[],
  user: unknown,
  withIds = false,
): Item {
  const { under, alias } = target;
  const rows = writtenRows(needs, target, keys, withIds || under !== undefined);
  return itemOf({
    name: alias,
    shape: under ? readLayers(needs, under, rows, undefined, user !== undefined) : rows,
  });
}

/** A CHECK OPTION evaluates the conditions of the views for each new row, on that row's shard. */
function readCheckOption(needs: Needs, target: Target, keys: readonly (Column | undefined)[]): void {
  const { under } = target;
  if (under?.layers.some(({ view }) => view.writes?.checks) === true) {
    const before = needs.keys.length + needs.tables.placed;
    readLayers(needs, under, writtenRows(needs, target, keys, true), [0, 0], false);
    void (needs.keys.length + needs.tables.placed > before && needs.traits.add("rewritten"));
  }
}

/** The columns of NEW. `given`: the values that each row gets. `rest`: what the others hold. */
function newRowsOfView(
  needs: Needs,
  view: View,
  given: ReadonlyMap<string | undefined, readonly (Source | undefined)[]>,
  rest?: Shape,
): Shape {
  const fields = view.columns.map(({ name, type }, at) => {
    const from = allKnown(given.get(name) ?? [rest?.fields[at]?.column]);
    return { name, column: from && needs.flows.madeOf(type, from) };
  });
  return { fields, open: false };
}

/** What the trigger and the rules of a view do with these rows. Only a trigger relies on the key that the statement names. */
function readRewriting(needs: Needs, target: Target, command: WriteCommand, old: Shape, fresh: Shape): void {
  const { rewritten: view, name } = target;
  const rules = view === undefined ? [] : rulesFor(view, [command]);
  if (view === undefined) {
    return;
  }
  const isReplaced = rules.some(({ instead, whereClause }) => instead && whereClause === undefined);
  if (!isReplaced && rules.length > 0 && !hasTriggerFor(view, [command])) {
    throw new Refused("unsupported", `a rule that leaves a part of the write to the view ${name} itself`);
  }
  const scope = within({ items: [], searchPath: [] }, [
    itemOf({ name: "old", shape: old }),
    itemOf({ name: "new", shape: fresh }),
  ]);
  for (const { whereClause, actions = [] } of rules) {
    readExpressions(needs, whereClause, scope);
    for (const action of actions) {
      const query = as(action, "SelectStmt");
      if (as(action, "NotifyStmt") !== undefined) {
        needs.atHome("NOTIFY");
      } else {
        void (query === undefined ? readWrite(needs, action, scope) : readQuery(needs, query, scope));
      }
    }
  }
  if (command === "insert" && !isReplaced) {
    // The trigger may use the rows that the view would show for the new row's key.
    const { fields } = readTarget(needs, { ...target, under: undefined }).stored;
    const keys = new Set(needs.keys.map(({ column }) => column));
    for (const [at, { column }] of fields.entries()) {
      const value = fresh.fields[at]?.column;
      const showsKey =
        column !== undefined && [...needs.flows.following(column)].some((each) => keys.has(each));
      void (showsKey && value !== undefined && needs.flows.add({ into: column, from: [value] }));
    }
  }
}

function readReturning(needs: Needs, clause: ReturningClause | undefined, scope: Scope): Shape {
  for (const column of returnedTableNames(clause)) {
    needs.onlyShown.add(column);
  }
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

/**
 * SET. Returns the rows' new key if it may get one, which is undefined if that is unknown. The statement doesn't need the
 * shard of that key, because the shard that updates a row ships it there.
 */
function readAssignments(
  needs: Needs,
  target: Target,
  list: readonly Node[] = [],
  scope: Scope,
): (Column | undefined)[] {
  readExpressions(needs, list, scope);
  const { sharded } = target;
  return list.flatMap((node) => {
    const { name: written, val } = as(node, "ResTarget") ?? {};
    const name = storedAs(target, written);
    const several = as(val, "MultiAssignRef");
    const row = as(several?.source, "RowExpr")?.args;
    const value = row === undefined || row.some(isStar) ? val : row[(several?.colno ?? 0) - 1];
    if (isDefault(value) || row?.some(isStar) === true) {
      noteDefault(needs, target, name);
    }
    if (sharded === undefined || name !== placingColumn(sharded)) {
      return [];
    }
    const source = keyFor(sharded, sourceOf(value, scope));
    needs.assignedKey = sharded.follows === undefined ? source : undefined;
    return [source && needs.flows.madeOf(sharded.group.type, [source])];
  });
}

function columnsOf(target: Target, listed: readonly Node[] | undefined): (string | undefined)[] {
  const all = target.under
    ? [...target.under.columns.keys()]
    : target.relation?.columns.map(({ name }) => name);
  return (listed?.map((node) => as(node, "ResTarget")?.name) ?? all ?? []).map((name) =>
    storedAs(target, name),
  );
}

/** A key without a default is NULL. */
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
    return nullKey;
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
  return sharded && needs.newKey(sharded.group, from, { id: "key_unknown", name }, sharded.keyMayBeNull);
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
  const column = fields[given.indexOf(sharded && placingColumn(sharded))]?.column;
  // An outer join gives nulls on any shard. Those rows would be shipped, and so miss the rows that they conflict with.
  const mayMissConflicts = sharded?.keyMayBeNull && insert.onConflictClause && column?.type !== "constant";
  return open || mayMissConflicts ? undefined : keyFor(sharded, column);
}

/** An INSERT that a trigger or rules carry out. */
function readRewrittenInsert(
  needs: Needs,
  insert: InsertStmt,
  target: Target,
  view: View,
  scope: Scope,
): Write {
  if (needs.setting.pinned !== undefined) {
    throw new Refused("through_view", target.name); // no shard sees which policies will apply to the trigger's statements
  }
  const rows = rowsOf(insert);
  readExpressions(needs, [insert.cols, rows], scope);
  const query = rows ? undefined : readQuery(needs, as(insert.selectStmt, "SelectStmt") ?? {}, scope);
  const isShifted = query?.open ?? rows?.some((row) => row.some(isStar));
  const valuesAt = (at: number) =>
    rows?.map((row) => sourceOf(row[at], scope)) ?? [query?.fields[at]?.column];
  const given = new Map(
    isShifted ? [] : columnsOf(target, insert.cols).map((name, at) => [name, valuesAt(at)]),
  );
  readRewriting(needs, target, "insert", unknownShape, newRowsOfView(needs, view, given));
  readCheckOption(needs, target, []);
  const returned = afterwards(needs, target, [], insert.returningClause);
  return { shape: readReturning(needs, insert.returningClause, within(scope, [returned])) };
}

function readInsert(needs: Needs, insert: InsertStmt, scope: Scope): Write {
  const target = targetOf(needs, insert.relation, scope, ["insert"]);
  if (target.rewritten !== undefined) {
    return readRewrittenInsert(needs, insert, target, target.rewritten, scope);
  }
  if (target.sharded === undefined) {
    readTarget(needs, { ...target, under: undefined });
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
  void (key && target.sharded && needs.applyPolicies(target.sharded, key));
  const { targetList, whereClause, infer } = insert.onConflictClause ?? {};
  const proposed = afterwards(needs, { ...target, alias: "excluded" }, [key], targetList);
  const conflict = within(scope, [afterwards(needs, target, [key], targetList), proposed]);
  readExpressions(needs, [whereClause, infer], conflict);
  const changed = readAssignments(needs, target, targetList, conflict);
  readCheckOption(needs, target, [key, ...changed]);
  const shape = readReturning(
    needs,
    insert.returningClause,
    within(scope, [afterwards(needs, target, [key, ...changed], insert.returningClause, true)]),
  );
  // Shards that each insert their own rows of a query would lose its order.
  const isOrdered =
    as(insert.selectStmt, "SelectStmt")?.sortClause !== undefined &&
    (firesInOrder(target.relation, insert.onConflictClause) ||
      target.sharded?.sortedOn !== undefined ||
      (target.sharded?.keepsKey === true && runsSql(insert, target.sharded) !== undefined));
  if (key === undefined || overridden) {
    return { shape };
  }
  return { shape, spread: rows === undefined ? { by: "query", key, isOrdered } : { by: "rows", key, rows } };
}

function readChange(needs: Needs, change: UpdateStmt & DeleteStmt, scope: Scope): Write {
  const command = change.targetList === undefined ? "delete" : "update";
  const target = targetOf(needs, change.relation, scope, [command]);
  const first = needs.flows.next;
  const { item, key, stored } = readTarget(needs, target);
  const others = readFrom(needs, change.fromClause ?? change.usingClause, { scope, locks: noLocks });
  if (change.fromClause !== undefined && target.relation?.kind === "reference") {
    needs.traits.add("varies"); // if several rows match, any of them is taken
  }
  for (const ctid of target.sharded !== undefined && others.length === 0 ? ctidsOfBatch(change) : []) {
    needs.onlyShown.add(ctid);
  }
  const level = within(scope, [item, ...others]);
  const named = readCondition(needs, change.whereClause, level, [first, needs.flows.next]);
  if (change === needs.main) {
    needs.named = named;
  }
  const changed = readAssignments(needs, target, change.targetList, level);
  if (target.rewritten !== undefined) {
    const assigned = (change.targetList ?? []).flatMap((node) => as(node, "ResTarget") ?? []);
    const given = new Map(assigned.map(({ name, val }) => [storedAs(target, name), [sourceOf(val, level)]]));
    readRewriting(needs, target, command, stored, newRowsOfView(needs, target.rewritten, given, stored));
  }
  void (command === "update" && readCheckOption(needs, target, [key, ...changed]));
  const shape = readReturning(
    needs,
    change.returningClause,
    within(scope, [afterwards(needs, target, [key, ...changed], change.returningClause), ...others]),
  );
  return key === undefined ? { shape } : { shape, spread: { by: "table", key } };
}

function readMerge(needs: Needs, merge: MergeStmt, scope: Scope): Write {
  const actions = (merge.mergeWhenClauses ?? []).flatMap((node) => as(node, "MergeWhenClause") ?? []);
  const commands = (["insert", "update", "delete"] as const).filter((each) =>
    actions.some(({ commandType }) => commandType === `CMD_${each.toUpperCase()}`),
  );
  const target = targetOf(needs, merge.relation, scope, commands);
  if (target.rewritten !== undefined && commands.includes("insert")) {
    throw new Refused("unsupported", `MERGE that inserts by the trigger of the view ${target.name}`);
  }
  const first = needs.flows.next;
  const source = readItem(needs, merge.sourceRelation, { scope, before: [], locks: noLocks });
  const middle = needs.flows.next;
  const { item, key } = readTarget(needs, target);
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
      return readAssignments(needs, target, targetList, level);
    }
    readExpressions(needs, targetList, level);
    const given = readRow(needs, target, columnsOf(target, targetList), values, level);
    const overridden = override === "OVERRIDING_USER_VALUE";
    if (overridden) {
      needs.traits.add("varies");
    }
    return [newRows(needs, target, [overridden ? undefined : given])];
  });
  readCheckOption(needs, target, [key, ...keys]);
  const shape = readReturning(
    needs,
    merge.returningClause,
    within(scope, [source, afterwards(needs, target, [key, ...keys], merge.returningClause)]),
  );
  return key === undefined ? { shape } : { shape, spread: { by: has("TARGET") ? "merge" : "table", key } };
}

/**
 * In RETURNING, each row has the xmin and xmax of the shard that writes it. The client gets a reference table's rows from
 * home. `columns`: those that may be used so.
 */
function noteReturnedVersions(
  needs: Needs,
  columns: readonly string[],
  { relation, returningClause }: Pick<InsertStmt, "relation" | "returningClause"> = {},
): void {
  const own = columns.flatMap((name) => [name, `${relation?.alias?.aliasname ?? relation?.relname},${name}`]);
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
    noteReturnedVersions(needs, ["xmin", "xmax"], insert ?? merge ?? change);
  } else if (insert && needs.relation(insert.relation ?? {}, scope.searchPath)?.relation.kind === "sharded") {
    noteReturnedVersions(needs, ["xmax"], insert);
  }
  const write = insert
    ? readInsert(needs, insert, scope)
    : merge
      ? readMerge(needs, merge, scope)
      : readChange(needs, change ?? {}, scope);
  Object.assign(needs.written[own] ?? {}, isMain && { isMain }, insert && { newKey: write.spread?.key });
  return write;
}
