/**
 * Plans for statements that name no key, but that row-level security may confine to one. Only a shard can tell whether it
 * does: see extension/src/sharding/locality/policies.c. The planner then takes the tables that it names to be *pinned*, which
 * means that all rows which the statement can see or insert have one key.
 */
import type { Node } from "libpg-query";
import type { KeyHash } from "./key-hash.ts";
import type { Relation, ShardMap } from "./map.ts";
import type { Setting } from "./planner/needs.ts";
import { planStatement } from "./planner/plan.ts";
import { as } from "./planner/tree.ts";
import { insertedTable } from "./planner/views.ts";
import type { ShardPlan } from "./plans.ts";
import { refused } from "./refusals.ts";

const secured = new WeakMap<ShardMap, ReadonlySet<Relation>>();

/** The sharded tables that have row-level security. */
export function securedTables(map: ShardMap): ReadonlySet<Relation> {
  let tables = secured.get(map);
  if (tables === undefined) {
    const all = [...map.schemas.values()].flatMap(({ relations }) => [...relations.values()]);
    tables = new Set(all.filter((each) => each.kind === "sharded" && each.rowSecurity));
    secured.set(map, tables);
  }
  return tables;
}

/** `tables`: schemas and names. */
export function withPinned<Base extends Setting>(
  setting: Base,
  tables: readonly (readonly string[])[],
): Base {
  const found = tables.flatMap(
    ([schema = "", name = ""]) => setting.map.schemas.get(schema)?.relations.get(name) ?? [],
  );
  return { ...setting, pinned: new Set(found) };
}

/** A new row whose key is NULL may get one from a trigger. */
const namesKeys = (plan: ShardPlan): boolean =>
  plan.kind === "one" && plan.keys.some((key) => key.kind === "parameter" || key.hashes.length > 0);

/**
 * Whether this is an INSERT whose key has a default that home should compute. A function of the user, which the map writes
 * with its schema, may read single tables. A sequence or a random value gives a new key, which a trigger may make the tenant.
 */
function hasKeyFromHome(node: Node, setting: Setting): boolean {
  const insert = as(as(node, "ExplainStmt")?.query ?? node, "InsertStmt");
  const table = insert && insertedTable(insert.relation, setting).table;
  const key = table?.kind === "sharded" ? table.columns.find(({ name }) => name === table.key) : undefined;
  return /(\.("[^"]*"|\w+)|uuid\w*|random)\(/.test(key?.expression ?? "");
}

/**
 * Whether policies could send this statement to one shard, which its `usual` plan doesn't. "if needed": the usual plan runs
 * its functions at home, where they may use more than on the shard of a key.
 */
export function policiesMayRoute(
  node: Node,
  setting: Setting,
  usual: ShardPlan,
): "yes" | "if needed" | undefined {
  const mayBeWide = /^(one|gather|each|rows|computed|refused)$/.test(usual.kind) && !namesKeys(usual);
  if (!mayBeWide || setting.pinned !== undefined || securedTables(setting.map).size === 0) {
    return undefined;
  }
  const plan = planStatement(node, { ...setting, pinned: securedTables(setting.map) });
  if (plan.kind !== "one" || plan.at !== undefined || !plan.keys.some((key) => "isOfPolicies" in key)) {
    return undefined;
  }
  const source = usual.kind === "computed" ? usual.source : usual;
  const runsAtHome =
    source.kind === "place" ||
    (source.kind === "gather" && (source.at !== undefined || source.places.length > 0)) ||
    (usual.kind !== "refused" && hasKeyFromHome(node, setting));
  return runsAtHome ? "if needed" : "yes";
}

/** `hashes`: of the policies' key. It is empty if they let no row pass. The result has one shard, or is a refusal. */
export function withPolicyKey(plan: ShardPlan, hashes: readonly KeyHash[]): ShardPlan {
  const otherwise = refused("several_shards", "this statement");
  if (plan.kind !== "one") {
    return otherwise;
  }
  const keys = plan.keys.map((key) => ("isOfPolicies" in key ? { ...key, hashes } : key));
  return { kind: "one", keys, at: plan.at, otherwise };
}
