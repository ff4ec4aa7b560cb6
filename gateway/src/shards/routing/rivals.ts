/** The gateway looks up names by itself. Where PostgreSQL might find another table, it must not go unnoticed. */
import type { ShardMap, ShardPlan } from "@quorate/sharding";
import type { Node, RangeVar } from "libpg-query";
import type { Scope } from "./statements.ts";

const indexes = new WeakMap<ShardMap, ReadonlyMap<string, readonly string[]>>();

/** By name: the schemas in which it is a sharded table or a view. */
function indexOf(map: ShardMap): ReadonlyMap<string, readonly string[]> {
  let index = indexes.get(map);
  if (index === undefined) {
    const found = new Map<string, string[]>();
    for (const [schema, { relations }] of map.schemas) {
      for (const [name, relation] of relations) {
        if (relation.kind === "sharded" || relation.kind === "view" || "filledBy" in relation) {
          found
            .set(name, found.get(name) ?? [])
            .get(name)
            ?.push(schema);
        }
      }
    }
    index = found;
    indexes.set(map, index);
  }
  return index;
}

/** The schemas with a sharded table or a view that a name of the statement would mean under another search path. */
export function rivalsOf(node: Node, { map, searchPath, temporary }: Scope): string[] {
  const rivals = new Set<string>();
  const left: unknown[] = [node];
  for (let next = left.pop(); next !== undefined; next = left.pop()) {
    const { relname, schemaname } = next as RangeVar;
    if (relname !== undefined && schemaname === undefined) {
      const found = temporary?.has(relname)
        ? undefined
        : searchPath.find((schema) => map.schemas.get(schema)?.relations.has(relname));
      for (const schema of indexOf(map).get(relname) ?? []) {
        if (schema !== found) {
          rivals.add(schema);
        }
      }
    }
    for (const field in next as object) {
      const value = (next as Record<string, unknown>)[field];
      if (typeof value === "object" && value !== null) {
        left.push(value);
      }
    }
  }
  return [...rivals];
}

/** False: the plan is right only if the statement reads no sharded table. */
export const hasKeys = (plan: ShardPlan): boolean =>
  plan.kind === "filled"
    ? hasKeys(plan.source)
    : plan.kind === "gather"
      ? plan.reads.groups.length > 0
      : plan.kind !== "place" &&
        plan.kind !== "any" &&
        (plan.kind !== "everywhere" || plan.changes !== "rows");
