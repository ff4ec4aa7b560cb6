/** From what a statement needs to its plan. */
import type { Group } from "../map.ts";
import type { KeyInput, ShardPlan } from "../plans.ts";
import { type Refusal, refused } from "../refusals.ts";
import { type Column, type Constant, fits, hashesOfLiteral } from "./flows.ts";
import type { KeyNeed, Needs } from "./needs.ts";
import { allKnown } from "./values.ts";
import type { RowKey, Write } from "./writes.ts";

type Limits = ReadonlyMap<Column, ReadonlySet<Constant>>;

function inputOf(constant: Constant, group: Group): KeyInput {
  if (constant.kind === "parameter") {
    return {
      kind: "parameter",
      group,
      number: constant.number,
      list: constant.list,
      cast: constant.type !== null,
    };
  }
  return {
    kind: "literal",
    group,
    text: constant.text ?? "NULL",
    hashes: hashesOfLiteral(constant, group.type) ?? [],
  };
}

/** Each key once. Undefined: one of them is unknown. */
function inputsOf(keys: readonly KeyNeed[], limits: Limits): KeyInput[] | undefined {
  const inputs = new Map<string, KeyInput>();
  for (const { group, column } of keys) {
    const constants = limits.get(column);
    if (constants === undefined) {
      return undefined;
    }
    for (const constant of constants) {
      const input = inputOf(constant, group);
      const value = input.kind === "literal" ? input.hashes : `$${input.number} ${input.list} ${input.cast}`;
      inputs.set(`${group.name} ${value}`, input);
    }
  }
  return [...inputs.values()];
}

function rowKey(key: RowKey, group: Group): KeyInput | "default" | undefined {
  if (key === undefined || key === "default") {
    return key;
  }
  return key.kind !== "column" && fits(key, group.type) ? inputOf(key, group) : undefined;
}

/** Each shard may write its own rows, if they need nothing but rows of the same key and reference tables. */
function spreadPlan(needs: Needs, spread: Write["spread"], limits: Limits): ShardPlan | KeyNeed | undefined {
  const own = needs.keys.find(({ column }) => column === spread?.key);
  if (spread === undefined || own === undefined || needs.written.length > 1 || needs.places.size > 0) {
    return undefined;
  }
  if (needs.traits.has("varies once")) {
    return refused("shards_differ", own.otherwise.name);
  }
  const { group } = own;
  const beside = needs.flows.following(own.column);
  const apart = needs.keys.find((key) => key.group !== group || !beside.has(key.column));
  if (apart !== undefined) {
    return apart;
  }
  if (spread.by === "table") {
    return { kind: "each", group, keys: inputsOf([own], limits) };
  }
  const keys = allKnown(spread.rows.map((key) => rowKey(key, group)));
  return keys === undefined ? own : { kind: "rows", keys, unknown: own.otherwise };
}

/** Names what the writer of the statement should change first. */
function refusalOf({ keys, places }: Needs, limits: Limits): Refusal {
  const unknown = keys.find(({ column }) => !limits.has(column));
  const [place] = places.values();
  if (unknown === undefined && place !== undefined) {
    return { id: "several_places", name: place };
  }
  return (unknown ?? (keys[0] as KeyNeed)).otherwise;
}

function referencePlan({ keys, places, traits }: Needs, name: string): ShardPlan {
  return keys.length > 0 || places.size > 0 || traits.has("varies")
    ? refused("reference_differs", name)
    : { kind: "everywhere", changes: "rows" };
}

export function planOf(needs: Needs, spread?: Write["spread"]): ShardPlan {
  const { keys, places, traits, written, setting } = needs;
  if (traits.has("changes map")) {
    const alone =
      keys.length + places.size + written.length === 0 &&
      [...traits].every((trait) => trait === "changes map" || trait === "object ids");
    return alone
      ? { kind: "everywhere", changes: "definitions" }
      : refused("map_call", "a change of the map");
  }
  if (traits.has("sets")) {
    const alone = keys.length + places.size + written.length === 0 && !traits.has("own code");
    return alone ? { kind: "session" } : refused("sets_with_rows", "set_config");
  }
  const reference = written.find(({ relation }) => relation?.kind === "reference");
  if (reference !== undefined) {
    return referencePlan(needs, reference.name);
  }
  const [at, other] = places.keys();
  if (other !== undefined) {
    return refused("several_places", places.get(other) ?? "");
  }
  if (keys.length === 0) {
    const place = at ?? (traits.has("own code") || traits.has("object ids") ? setting.map.home : undefined);
    return place === undefined ? { kind: "any" } : { kind: "place", at: place };
  }
  const limits = needs.flows.limits();
  const wider = spreadPlan(needs, spread, limits);
  const otherwise: ShardPlan =
    wider !== undefined && "kind" in wider
      ? wider
      : { kind: "refused", refusal: wider?.otherwise ?? refusalOf(needs, limits) };
  const inputs = inputsOf(keys, limits);
  const nested = traits.has("declared code") && !traits.has("own code");
  return inputs === undefined
    ? otherwise
    : { kind: "one", keys: inputs, at, otherwise, ...(nested && { nested }) };
}
