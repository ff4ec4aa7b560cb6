/** From what a statement needs to its plan. */
import type { Group, ShardName } from "../map.ts";
import type { KeyInput, Reach, ShardPlan } from "../plans.ts";
import { type Refusal, refused } from "../refusals.ts";
import { type Column, type Constant, fits, hashesOfLiteral, policyKey } from "./flows.ts";
import type { KeyNeed, Needs } from "./needs.ts";
import { allKnown } from "./values.ts";
import type { RowKey, Write } from "./writes.ts";

type Limits = ReadonlyMap<Column, ReadonlySet<Constant>>;

export function inputOf(constant: Constant, group: Group): KeyInput {
  if (constant.kind === "parameter") {
    return {
      kind: "parameter",
      group,
      number: constant.number,
      list: constant.list,
      cast: constant.type !== null,
      ...(constant.nullIsKey && { nullIsKey: true }),
    };
  }
  if (constant === policyKey) {
    return { kind: "literal", group, text: "the policies' key", hashes: [], isOfPolicies: true };
  }
  return {
    kind: "literal",
    group,
    text: constant.text ?? "NULL",
    hashes: hashesOfLiteral(constant, group.type) ?? [],
  };
}

/** Each key once. Undefined: one of them is unknown. */
export function inputsOf(keys: readonly KeyNeed[], limits: Limits): KeyInput[] | undefined {
  const inputs = new Map<string, KeyInput>();
  for (const { group, column, nullIsKey } of keys) {
    const constants = limits.get(column);
    if (constants === undefined) {
      return undefined;
    }
    for (const constant of constants) {
      const input = inputOf(
        nullIsKey && constant !== policyKey ? { ...constant, nullIsKey } : constant,
        group,
      );
      const value =
        input.kind === "literal"
          ? input.hashes
          : `$${input.number} ${input.list} ${input.cast} ${input.nullIsKey}`;
      inputs.set(`${group.name} ${value} ${constant === policyKey}`, input);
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

/** Values that each shard has of its own would meet in one place. */
const mixesBranches = ({ traits }: Needs): boolean => traits.has("of branch") || traits.has("compares ctid");

/** Each shard may write its own rows, if they need nothing but rows of the same key and reference tables. */
function spreadPlan(needs: Needs, spread: Write["spread"], limits: Limits): ShardPlan | KeyNeed | undefined {
  const own = needs.keys.find(({ column }) => column === spread?.key);
  if (spread === undefined || own === undefined || needs.written.length > 1 || needs.places.size > 0) {
    return undefined;
  }
  if (spread.by === "query") {
    return undefined;
  }
  if (needs.traits.has("of branch") || (needs.traits.has("varies once") && spread.by === "rows")) {
    return refused("shards_differ", own.otherwise.name);
  }
  if (needs.traits.has("varies once")) {
    return undefined;
  }
  const { group } = own;
  const beside = needs.flows.following(own.column);
  const apart = needs.keys.find((key) => key.group !== group || !beside.has(key.column));
  if (apart !== undefined) {
    return apart;
  }
  if (spread.by !== "rows") {
    return { kind: "each", group, keys: inputsOf([own], limits) };
  }
  const keys = allKnown(spread.rows.map((key) => rowKey(key, group)));
  return keys === undefined ? own : { kind: "rows", keys, unknown: own.otherwise };
}

const reachOf = (keys: readonly KeyNeed[], limits: Limits): Reach => ({
  groups: [...new Set(keys.map(({ group }) => group))],
  keys: inputsOf(keys, limits),
});

const readKeys = ({ keys }: Needs): KeyNeed[] =>
  keys.filter(({ otherwise }) => otherwise.id === "several_shards");

/** The keys whose shards write. Undefined: they can't, each by itself, even with all the rows that the statement reads. */
function writersOf(needs: Needs, spread: Write["spread"]): KeyNeed[] | undefined {
  const { keys, flows, written } = needs;
  const own = keys.find(({ column }) => column === spread?.key);
  const hasWritesInWith = written.length > 1 || own === undefined;
  const follows = (column: Column, from: readonly KeyNeed[]): boolean =>
    from.some((key) => flows.following(key.column).has(column));
  const isStored = ({ relation }: Needs["written"][number]) =>
    /^(sharded|single)$/.test(relation?.kind ?? "");
  if (mixesBranches(needs) || !written.every(isStored)) {
    return undefined;
  }
  if (hasWritesInWith) {
    return keys;
  }
  if (spread?.by === "query") {
    return !spread.isOrdered && follows(own.column, readKeys(needs)) ? readKeys(needs) : undefined;
  }
  return spread?.by === "rows"
    ? undefined
    : keys.filter((key) => key === own || key.otherwise.id === "key_unknown");
}

/** Where the rest must run, if it writes no sharded table. More than one: it can't. */
function placesOfRest({ traits, written, setting }: Needs, all: boolean): ShardName[] {
  const { home } = setting.map;
  // With a write of a sharded table, those in WITH are pieces.
  const places = written
    .filter(({ isMain }) => all || isMain)
    .map(({ relation }) => (relation?.kind === "single" ? relation.place : home));
  return [...new Set(traits.has("at home") ? [...places, home] : places)];
}

/** Undefined: it takes more than to bring rows together. A declared function needs the one shard of its key. */
function gatherPlan(needs: Needs, spread: Write["spread"], limits: Limits): ShardPlan | undefined {
  const { places, traits, written, setting } = needs;
  const { home } = setting.map;
  const writesSharded = written.some(({ relation }) => relation?.kind === "sharded");
  const onEach = written.some(({ relation, isMain }) => isMain && relation?.kind === "sharded");
  const writers = writesSharded && (spread || !onEach) ? writersOf(needs, spread) : undefined;
  const inWith = writesSharded && written.some(({ isMain }) => !isMain);
  const bound = onEach ? [] : placesOfRest(needs, !writesSharded);
  const throughView = traits.has("rewritten") || written.some(({ relation }) => relation?.kind === "view");
  // Only home can read the text of the rest if that names a temporary table.
  const isUnreadable = onEach && traits.has("reads temporary");
  if (
    traits.has("declared code") ||
    traits.has("locks apart") ||
    throughView ||
    isUnreadable ||
    bound.length > 1 ||
    (writesSharded && !writers)
  ) {
    return undefined;
  }
  const runsCode = traits.has("own code") || traits.has("object ids");
  const [at = runsCode || places.has(home) ? home : places.keys().next().value] = bound;
  const isPlain = written.length + bound.length === 0 && !traits.has("own code");
  // Any shard may have the parent of a new row, and one of them takes the rows without a parent.
  const findsParents =
    inWith && written.some(({ relation }) => relation?.kind === "sharded" && relation.follows !== undefined);
  const known: Limits = findsParents ? new Map() : limits;
  const effect = traits.has("locks") || inWith ? "locks" : isPlain ? "reads" : "any";
  return {
    kind: "gather",
    effect,
    ...((effect !== "reads" || mixesBranches(needs)) && { mayBeRefused: true }),
    temporary: traits.has("reads temporary"),
    reads: reachOf(inWith ? needs.keys : readKeys(needs), known),
    // Subqueries that all shards need run on the first one.
    places: [...new Set([...places.keys(), ...(onEach && runsCode ? [home] : [])])],
    at: onEach ? undefined : at,
    ...(onEach && writers && { writes: reachOf(writers, known) }),
    ...(spread?.by === "query" &&
      !inWith && { otherwise: { kind: "refused", refusal: refusalOf(needs, limits) } }),
  };
}

/** Names what the writer of the statement should change first. */
function refusalOf({ keys, places, traits, written }: Needs, limits: Limits): Refusal {
  const unknown = keys.find(({ column }) => !limits.has(column));
  const [place] = places.values();
  if (traits.has("locks apart") && place !== undefined) {
    return { id: "locks_apart", name: place };
  }
  if (unknown === undefined && place !== undefined) {
    const draws =
      /(^|\.)nextval$/.test(place) && written.some(({ relation }) => relation?.kind === "sharded");
    return { id: draws ? "draws_apart" : "several_places", name: place };
  }
  return (unknown ?? (keys[0] as KeyNeed)).otherwise;
}

/** The rows of several shards could have been brought together, but for a comparison of their ctid or a declared function. */
function namingCause({ traits }: Needs, refusal: Refusal): Refusal {
  if (refusal.id !== "several_shards") {
    return refusal;
  }
  if (traits.has("compares ctid")) {
    return { ...refusal, id: "compares_ctid" };
  }
  return traits.has("declared code") ? { ...refusal, id: "calls_declared" } : refusal;
}

function referencePlan({ keys, places, traits }: Needs, name: string): ShardPlan {
  if (keys.length > 0) {
    return refused("reference_from_shards", name);
  }
  return places.size > 0 || traits.has("varies")
    ? refused("reference_differs", name)
    : { kind: "everywhere", changes: "rows" };
}

/**
 * Rows of reference tables are locked at home first, so that rivals queue there. A statement for one key's shard locks the
 * copy there, and the gateway then locks the others.
 */
function planWithLocks(needs: Needs, spread?: Write["spread"]): ShardPlan {
  if (needs.lockedCopy === undefined) {
    return planWithPlaces(needs, spread);
  }
  needs.onlyLocksAtHome = needs.places.size === 0;
  needs.atHome(`FOR UPDATE of ${needs.lockedCopy}`);
  const plan = planWithPlaces(needs, spread);
  return plan.kind === "one" && needs.onlyLocksAtHome ? { ...plan, at: undefined } : plan;
}

export function planOf(needs: Needs, spread?: Write["spread"]): ShardPlan {
  const plan = planWithLocks(needs, spread);
  return needs.traits.has("prefers home") ? { ...plan, prefersHome: true } : plan;
}

function planWithPlaces(needs: Needs, spread?: Write["spread"]): ShardPlan {
  const { keys, places, traits, written, setting } = needs;
  if (traits.has("changes map")) {
    const alone =
      keys.length + places.size + written.length === 0 &&
      [...traits].every((trait) => trait === "changes map" || trait === "object ids");
    return alone
      ? { kind: "everywhere", changes: "definitions" }
      : refused("map_call", "a change of the map");
  }
  if (traits.has("sets") || traits.has("sets own")) {
    if (keys.length + places.size + written.length === 0 && !traits.has("own code")) {
      return { kind: "session" };
    }
    // Only after a plain SELECT does the gateway give the setting to the other shards.
    const isPlainSelect = needs.main !== undefined && written.length === 0;
    if (traits.has("sets") || !isPlainSelect || setting.pinned !== undefined) {
      return refused("sets_with_rows", "set_config");
    }
    traits.add("own code"); // like a function that sets it, it runs on one shard, which tells the others
  }
  const reference = written.find(({ relation }) => relation?.kind === "reference");
  if (reference !== undefined) {
    return referencePlan(needs, reference.name);
  }
  const [at, other] = places.keys();
  if (other !== undefined) {
    return (
      gatherPlan(needs, spread, needs.flows.limits()) ?? refused("several_places", places.get(other) ?? "")
    );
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
      : (gatherPlan(needs, spread, limits) ?? {
          kind: "refused",
          refusal: namingCause(needs, wider?.otherwise ?? refusalOf(needs, limits)),
        });
  const inputs = inputsOf(keys, limits);
  const nested = traits.has("declared code") && !traits.has("own code");
  return inputs === undefined
    ? otherwise
    : { kind: "one", keys: inputs, at, otherwise, ...(nested && { nested }) };
}
