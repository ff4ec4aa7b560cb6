/** A plan and its parameters give the shards. */
import { type KeyHash, nullKeyHash } from "./key-hash.ts";
import { type Hashes, hashesOfParameter, type Parameter } from "./key-values.ts";
import { type ShardName, shardOf, shardsOf } from "./map.ts";
import {
  type ById,
  type Computed,
  type FixedPlan,
  type Gather,
  type KeyInput,
  needsOneKey,
  type Reach,
  type ShardPlan,
} from "./plans.ts";
import { refused } from "./refusals.ts";
import { keyIn, type SoleKey, withKey } from "./sole-key.ts";

export type Gathering = Gather & {
  /** All that take part. */
  readonly shards: readonly ShardName[];
  /** Those that run the rest. Undefined: any one of them. */
  readonly rest: readonly ShardName[] | undefined;
  /** The rest writes a sharded table. */
  readonly onEach: boolean;
  readonly otherwise: Route | undefined;
};

export type Route =
  | FixedPlan
  | Gathering
  /** `at`: where the first step runs; undefined: on any shard, or by `gathering`. */
  | (Computed & {
      readonly at: ShardName | undefined;
      readonly nested: boolean;
      readonly gathering: Gathering | undefined;
    })
  /** Without `gathering` home has all that the query needs. */
  | { readonly kind: "filled"; readonly defines: boolean; readonly gathering: Gathering | undefined }
  | { readonly kind: "each"; readonly shards: readonly ShardName[] }
  /** The shard of each row. */
  | { readonly kind: "rows"; readonly shards: readonly (ShardName | { readonly draw: true })[] };

export function hashesOf(key: KeyInput, parameters: readonly Parameter[]): Hashes {
  if (key.kind === "literal") {
    return key.hashes;
  }
  const parameter = parameters[key.number - 1];
  if (key.nullIsKey && parameter?.bytes === null) {
    return [nullKeyHash];
  }
  const base = parameter && key.group.domains?.get(parameter.typeOid);
  return (
    parameter &&
    hashesOfParameter(key.group.type, key, base === undefined ? parameter : { ...parameter, typeOid: base })
  );
}

/** Undefined: a key is unknown. */
function shardsFor(keys: readonly KeyInput[], parameters: readonly Parameter[]): ShardName[] | undefined {
  const shards: ShardName[] = [];
  for (const key of keys) {
    const hashes = hashesOf(key, parameters);
    if (hashes === undefined) {
      return undefined;
    }
    for (const hash of hashes) {
      const shard = shardOf(key.group, hash);
      if (!shards.includes(shard)) {
        shards.push(shard);
      }
    }
  }
  return shards;
}

function soleOf(keys: readonly (KeyInput | "default")[], parameters: readonly Parameter[]): SoleKey {
  return keys
    .filter((key) => key !== "default")
    .flatMap((key) => hashesOf(key, parameters)?.map((hash) => keyIn(key.group, hash)) ?? [])
    .reduce(withKey, undefined);
}

/** A small integer that stands for this value of an id. `hash`: of the value, as of a key. */
export function rowHashOf(id: string, hash: KeyHash): number {
  let mixed = hash;
  for (let at = 0; at < id.length; at++) {
    mixed = Math.imul(mixed ^ id.charCodeAt(at), 0x01000193);
  }
  return mixed >> 1;
}

/** Undefined: the value is NULL, or of a type whose equality may match several ids. */
export function rowOf(
  { id, value, likely }: ById,
  parameters: readonly Parameter[],
): { readonly row: number; readonly likely: ShardName | undefined } | undefined {
  const [hash] = hashesOf(value, parameters) ?? [];
  return hash === undefined
    ? undefined
    : { row: rowHashOf(id, hash), likely: likely && shardsFor([likely], parameters)?.[0] };
}

/** Of the keys and places that a statement names, as far as they can be read before it runs. */
export function soleKeyOf(plan: ShardPlan, parameters: readonly Parameter[]): SoleKey {
  switch (plan.kind) {
    case "place":
      return "place";
    case "one":
      return withKey(plan.at === undefined ? undefined : "place", soleOf(plan.keys, parameters));
    case "each":
    case "rows":
      return soleOf(plan.keys ?? [], parameters);
    case "computed":
      return soleKeyOf(plan.source, parameters);
    default:
      return undefined;
  }
}

/** Without any key no row matters, but a shard must still say so. */
function reached({ groups, keys }: Reach, parameters: readonly Parameter[]): ShardName[] {
  const all = groups.flatMap(shardsOf);
  const shards = (keys && shardsFor(keys, parameters)) ?? all;
  return shards.length > 0 ? shards : all.slice(0, 1);
}

/** Without any key no row matters, and every shard gives the same answer. */
const onOne = (at: ShardName | undefined): Route =>
  at === undefined ? { kind: "any" } : { kind: "place", at };

export function route(plan: ShardPlan, parameters: readonly Parameter[]): Route {
  switch (plan.kind) {
    case "one": {
      const shards = shardsFor(plan.keys, parameters);
      const at = plan.at ?? shards?.[0];
      const fits =
        shards?.every((shard) => shard === at) === true &&
        !(needsOneKey(plan) && soleKeyOf(plan, parameters) === false);
      return fits ? onOne(at) : route(plan.otherwise, parameters);
    }
    case "each": {
      const shards = (plan.keys && shardsFor(plan.keys, parameters)) ?? shardsOf(plan.group);
      return shards.length > 1 ? { kind: "each", shards } : onOne(shards[0]);
    }
    case "gather": {
      const { kind, effect, temporary, reads, places, at, writes, otherwise } = plan;
      const rest = writes ? [...new Set(reached(writes, parameters))] : at === undefined ? undefined : [at];
      const shards = [...new Set([...reached(reads, parameters), ...places, ...(rest ?? [])])];
      const onEach = writes !== undefined;
      return {
        kind,
        effect,
        temporary,
        shards,
        rest,
        onEach,
        otherwise: otherwise && route(otherwise, parameters),
      };
    }
    case "rows": {
      const shards = plan.keys.map((key) => {
        if (key === "default") {
          return { draw: true } as const;
        }
        const found = shardsFor([key], parameters);
        return found && (found[0] ?? shardOf(key.group, nullKeyHash));
      });
      const known = shards.filter((shard) => shard !== undefined);
      return known.length === shards.length
        ? { kind: "rows", shards: known }
        : route(plan.otherwise ?? { kind: "refused", refusal: plan.unknown }, parameters);
    }
    case "computed": {
      const { source, ...computed } = plan;
      const first = route(source, parameters);
      const nested = source.kind === "one" && source.nested === true;
      const gathering = first.kind === "gather" ? first : undefined;
      return first.kind === "refused"
        ? first
        : {
            ...computed,
            at: first.kind === "place" ? first.at : undefined,
            nested: nested && !gathering,
            gathering,
          };
    }
    case "filled": {
      const source = route(plan.source, parameters);
      const gathering = source.kind === "gather" && !source.onEach ? source : undefined;
      if (gathering !== undefined || source.kind === "place") {
        return { kind: "filled", defines: plan.defines, gathering };
      }
      return source.kind === "refused" ? source : refused("unsupported", "a table from this query");
    }
    default:
      return plan;
  }
}
