/** Statements that aren't queries: definitions, maintenance, COPY of a table, and those about the session. */
import type { CopyStmt, Node, RangeVar } from "libpg-query";
import type { ShardPlan } from "../plans.ts";
import { refused } from "../refusals.ts";
import { readExpressions } from "./expressions.ts";
import type { Needs, Setting } from "./needs.ts";
import { as, itemsOf, namesOf, tagOf, walk } from "./tree.ts";

const statements = (names: string): ReadonlySet<string> =>
  new Set(names.split(" ").map((name) => `${name}Stmt`));

const ofSession = statements(
  "Transaction VariableSet VariableShow Discard ConstraintsSet Prepare Execute Deallocate Fetch ClosePortal Load",
);
const atHome = statements("Listen Unlisten Notify Do");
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
  ["RefreshMatViewStmt", "REFRESH MATERIALIZED VIEW"],
]);

export function isTemporary(
  { relpersistence, schemaname, relname = "" }: RangeVar,
  { temporary }: Setting,
): boolean {
  return (
    relpersistence === "t" ||
    schemaname === "pg_temp" ||
    (schemaname === undefined && temporary?.has(relname) === true)
  );
}

/** The relations that a statement names. */
function relationsOf(node: Node): RangeVar[] {
  const drop = as(node, "DropStmt");
  if (drop !== undefined) {
    const ofRelations = /^OBJECT_(TABLE|VIEW|SEQUENCE|INDEX)$/.test(drop.removeType ?? "");
    return (ofRelations ? (drop.objects ?? []) : []).map((object) => {
      const [relname = "", schemaname] = namesOf(itemsOf(object)).toReversed();
      return schemaname === undefined ? { relname } : { relname, schemaname };
    });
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
  const relations = relationsOf(node);
  const temporary = relations.filter((relation) => isTemporary(relation, setting));
  // A new object is temporary if it, or a view's table, is. Any other statement does its work on each relation.
  const makesOne = tag === "CreateStmt" ? temporary.includes(relations[0] as RangeVar) : tag === "ViewStmt";
  if (temporary.length > 0 && (makesOne || temporary.length === relations.length)) {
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
  return { kind: concurrent || inSteps.has(tag) ? "steps" : "everywhere" };
}

/** `needs` has nothing yet. */
export function planCopy(
  needs: Needs,
  { relation: table = {}, attlist, is_from, whereClause }: CopyStmt,
): ShardPlan {
  const { map, searchPath } = needs.setting;
  const name = table.relname ?? "";
  const relation = needs.relation(table, searchPath)?.relation;
  const listed = attlist === undefined ? relation?.columns.map((column) => column.name) : namesOf(attlist);
  switch (relation?.kind) {
    case undefined:
      return { kind: "place", at: map.home };
    case "single":
      return { kind: "place", at: relation.place };
    case "view":
      return is_from === true ? refused("through_view", name) : { kind: "place", at: map.home };
    case "reference": {
      readExpressions(needs, whereClause, { items: [], searchPath });
      const draws = relation.columns.some(
        (column) => column.default === "volatile" && !listed?.includes(column.name),
      );
      const varies = draws || needs.traits.has("varies");
      return is_from !== true
        ? { kind: "any" }
        : varies
          ? refused("reference_differs", name)
          : { kind: "everywhere" };
    }
    case "sharded": {
      const { group } = relation;
      const field = listed?.indexOf(relation.key) ?? -1;
      return is_from !== true
        ? { kind: "all lines", group }
        : field < 0
          ? refused("key_unknown", name)
          : { kind: "lines", group, field };
    }
    default:
      return relation satisfies never;
  }
}

export function planCommand(node: Node, setting: Setting): ShardPlan {
  const tag = tagOf(node);
  const name =
    as(node, "TransactionStmt")?.gid === undefined ? unsupported.get(tag) : "two-phase commit by the client";
  if (name !== undefined) {
    return refused("unsupported", name);
  }
  if (ofSession.has(tag)) {
    return { kind: "session" };
  }
  if (atHome.has(tag)) {
    return { kind: "place", at: setting.map.home };
  }
  const defines = definitions.has(tag) || inSteps.has(tag) || /^(Create|Alter|Drop)/.test(tag);
  return defines ? planDefinition(node, setting) : refused("unsupported", "this statement");
}
