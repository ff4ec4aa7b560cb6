/** Statements that aren't queries: definitions, maintenance, COPY of a table, and those about the session. */
import type { CopyStmt, Node, RangeVar, ViewStmt } from "libpg-query";
import { placingColumn, type TableColumn } from "../map.ts";
import type { ShardPlan } from "../plans.ts";
import { refused } from "../refusals.ts";
import { firesInOrder, firesSql } from "../texts/runs.ts";
import { planBlock } from "./blocks.ts";
import { readExpressions } from "./expressions.ts";
import { Needs, type Setting } from "./needs.ts";
import { readQuery } from "./queries.ts";
import { as, itemsOf, namesOf, tagOf, walk } from "./tree.ts";

const statements = (names: string): ReadonlySet<string> =>
  new Set(names.split(" ").map((name) => `${name}Stmt`));

const ofSession = statements(
  "Transaction VariableSet VariableShow Discard ConstraintsSet Prepare Execute Deallocate Fetch ClosePortal Load",
);
const atHome = statements("Listen Unlisten Notify");
const inSteps = statements("Createdb Dropdb Vacuum Reindex Cluster CheckPoint");
const definitions = statements(
  "Comment CompositeType Define Grant GrantRole ImportForeignSchema Index Lock ReassignOwned Rename Rule SecLabel Truncate View",
);

/** What would mean something else on each shard. */
const unsupported = new Map([
  ["AlterSystemStmt", "ALTER SYSTEM"],
  ["CreateSubscriptionStmt", "CREATE SUBSCRIPTION"],
  ["AlterSubscriptionStmt", "ALTER SUBSCRIPTION"],
  ["DropSubscriptionStmt", "DROP SUBSCRIPTION"],
  ["CreateTableSpaceStmt", "CREATE TABLESPACE"],
  ["DropTableSpaceStmt", "DROP TABLESPACE"],
]);

/** Of a relation that a statement makes. */
export function becomesTemporary({ relpersistence, schemaname }: RangeVar, { searchPath }: Setting): boolean {
  return relpersistence === "t" || (schemaname ?? searchPath[0]) === "pg_temp";
}

function isTemporary(relation: RangeVar, setting: Setting): boolean {
  const needs = new Needs(setting);
  needs.relation(relation, setting.searchPath);
  return needs.traits.has("reads temporary");
}

/** The map knows no temporary view, so its tables must be where it is. */
function planView({ view = {}, query }: ViewStmt, setting: Setting): ShardPlan {
  const needs = new Needs(setting);
  readQuery(needs, as(query, "SelectStmt") ?? {}, { items: [], searchPath: setting.searchPath });
  const { keys, places, traits } = needs;
  if (!becomesTemporary(view, setting) && !traits.has("reads temporary")) {
    return { kind: "everywhere", changes: "definitions" };
  }
  const at = setting.map.home;
  const isAtHome =
    keys.length === 0 && !traits.has("reads reference") && [...places.keys()].every((place) => place === at);
  return isAtHome ? { kind: "place", at } : refused("several_places", view.relname ?? "");
}

/** The relation that a dotted name means, or that it is a part of. */
function relationsNamed(type: string | undefined, object: Node | undefined): RangeVar[] {
  const isPart = /^OBJECT_(COLUMN|TABCONSTRAINT|TRIGGER|RULE|POLICY)$/.test(type ?? "");
  if (!isPart && !/^OBJECT_(TABLE|VIEW|SEQUENCE|INDEX)$/.test(type ?? "")) {
    return [];
  }
  const [relname = "", schemaname] = namesOf(itemsOf(object))
    .toReversed()
    .slice(isPart ? 1 : 0);
  return [schemaname === undefined ? { relname } : { relname, schemaname }];
}

/** The relations that a statement names. */
function relationsOf(node: Node): RangeVar[] {
  const drop = as(node, "DropStmt");
  if (drop !== undefined) {
    return (drop.objects ?? []).flatMap((object) => relationsNamed(drop.removeType, object));
  }
  const label = as(node, "CommentStmt") ?? as(node, "SecLabelStmt");
  if (label !== undefined) {
    return relationsNamed(label.objtype, label.object);
  }
  const found: RangeVar[] = [];
  walk(node, (_, value) => {
    if (value !== null && "relname" in (value as object)) {
      found.push(value as RangeVar);
    }
    return true;
  });
  return found;
}

function planDefinition(node: Node, setting: Setting): ShardPlan {
  const tag = tagOf(node);
  const view = as(node, "ViewStmt");
  if (view !== undefined) {
    return planView(view, setting);
  }
  const made = as(node, "CreateStmt")?.relation ?? as(node, "CreateSeqStmt")?.sequence;
  const relations = relationsOf(node).filter((relation) => relation !== made);
  const temporary = relations.filter((relation) => isTemporary(relation, setting));
  const onlyTemporary = temporary.length > 0 && temporary.length === relations.length;
  if (made === undefined ? onlyTemporary : becomesTemporary(made, setting)) {
    return { kind: "place", at: setting.map.home };
  }
  if (temporary.length > 0) {
    return refused("several_places", temporary[0]?.relname ?? "");
  }
  const detaches =
    as(node, "AlterTableStmt")?.cmds?.map((each) => as(as(each, "AlterTableCmd")?.def, "PartitionCmd")) ?? [];
  const concurrent = [as(node, "IndexStmt"), as(node, "DropStmt"), ...detaches].some(
    (each) => each?.concurrent === true,
  );
  return concurrent || inSteps.has(tag) ? { kind: "steps" } : { kind: "everywhere", changes: "definitions" };
}

/** The name of the key of the table that this COPY fills. Empty: it isn't sharded. */
export function keyOfCopy(node: Node, setting: Setting): string {
  const table = new Needs(setting).relation(
    as(node, "CopyStmt")?.relation ?? {},
    setting.searchPath,
  )?.relation;
  return table?.kind === "sharded" ? table.key : "";
}

/** `needs` has nothing yet. */
export function planCopy(
  needs: Needs,
  { relation: table = {}, attlist, is_from, whereClause, options }: CopyStmt,
): ShardPlan {
  const { map, searchPath } = needs.setting;
  const name = table.relname ?? "";
  const relation = needs.relation(table, searchPath)?.relation;
  const stored = relation?.columns.filter((column) => column.default !== "generated");
  const listed = (attlist === undefined ? stored?.map((column) => column.name) : namesOf(attlist)) ?? [];
  // With the option DEFAULT, any field may stand for its column's default.
  const hasMarker = options?.some((option) => as(option, "DefElem")?.defname === "default") === true;
  const defaulted = stored?.filter((column) => hasMarker || !listed.includes(column.name)) ?? [];
  const filled = (wanted: readonly TableColumn[]) =>
    ({
      kind: "filled lines",
      width: listed.length,
      columns: wanted.filter((column) => !listed.includes(column.name)),
      marked: listed.flatMap((each, field) =>
        wanted.filter((column) => column.name === each).map((column) => ({ column, field })),
      ),
    }) as const;
  switch (relation?.kind) {
    case undefined:
      return { kind: "place", at: map.home };
    case "single":
      return { kind: "place", at: relation.place };
    case "view":
      return is_from === true ? refused("through_view", name) : { kind: "place", at: map.home };
    case "reference": {
      readExpressions(needs, whereClause, { items: [], searchPath });
      const columns = defaulted.filter((column) => column.default === "volatile");
      if (is_from !== true) {
        return { kind: "any" };
      }
      if (needs.traits.has("varies") || columns.some(({ type }) => type === null)) {
        return refused("reference_differs", name);
      }
      return columns.length > 0
        ? { ...filled(columns), key: undefined }
        : { kind: "everywhere", changes: "rows" };
    }
    case "sharded": {
      const { group } = relation;
      if (is_from !== true) {
        return { kind: "all lines", group };
      }
      // A shard draws the values of other serial columns from its blocks.
      const wanted = defaulted.filter((column) =>
        column.name === relation.key ? column.default : column.identity,
      );
      // Each line gets a field for a key or a parent that is left to be null.
      const mayBeNull = relation.keyMayBeNull ?? relation.follows !== undefined;
      const placing = defaulted.find((column) => column.name === placingColumn(relation));
      if (
        mayBeNull &&
        placing !== undefined &&
        placing.default === undefined &&
        !listed.includes(placing.name)
      ) {
        wanted.push({ ...placing, default: "fixed", expression: "NULL" });
      }
      const plan = filled(wanted);
      const field = [...plan.columns.map((column) => column.name), ...listed].indexOf(
        placingColumn(relation),
      );
      if (field < 0) {
        return refused("key_unknown", name);
      }
      const order =
        firesInOrder(relation) && group.ranges.length > 1
          ? { runsSql: firesSql(table, relation) }
          : undefined;
      // The shards that it looks for parents on can't answer during a COPY.
      if (relation.follows !== undefined) {
        return { ...plan, ...order, key: { group, field, follower: relation } };
      }
      // Nor can home draw values for the other shards then.
      const asksHome =
        needs.setting.withoutBlocks === true && defaulted.some((each) => each.default === "volatile");
      return wanted.length > 0 || order !== undefined || asksHome
        ? { ...plan, ...order, key: { group, field } }
        : { kind: "lines", group, field };
    }
    default:
      return relation satisfies never;
  }
}

function whyUnsupported(node: Node): string | undefined {
  if (as(node, "TransactionStmt")?.gid !== undefined) {
    return "two-phase commit by the client";
  }
  const moves = as(node, "AlterDatabaseStmt")?.options?.some(
    (option) => as(option, "DefElem")?.defname === "tablespace",
  );
  return moves === true ? "ALTER DATABASE … SET TABLESPACE" : unsupported.get(tagOf(node));
}

/** Large objects are at home, and so are their owners, rights and comments. */
function isAboutLargeObjects(node: Node): boolean {
  const about = as(node, "GrantStmt") ?? as(node, "CommentStmt") ?? as(node, "SecLabelStmt");
  return (about?.objtype ?? as(node, "AlterOwnerStmt")?.objectType) === "OBJECT_LARGEOBJECT";
}

export function planCommand(node: Node, setting: Setting): ShardPlan {
  const tag = tagOf(node);
  const name = whyUnsupported(node);
  if (name !== undefined) {
    return refused("unsupported", name);
  }
  if (ofSession.has(tag)) {
    return { kind: "session" };
  }
  const block = as(node, "DoStmt");
  if (block !== undefined) {
    return planBlock(block, setting);
  }
  if (atHome.has(tag) || isAboutLargeObjects(node)) {
    return { kind: "place", at: setting.map.home };
  }
  const defines = definitions.has(tag) || inSteps.has(tag) || /^(Create|Alter|Drop)/.test(tag);
  return defines ? planDefinition(node, setting) : refused("unsupported", "this statement");
}
