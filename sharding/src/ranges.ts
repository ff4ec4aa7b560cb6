/** Which ranges the shards get in a split, a merge or a rebalancing (docs/resharding.md). A shard has one range, or none. */
import { evenRanges, type KeyRange, type ShardName } from "./map.ts";

export type Reshard =
  /** Into equal parts, in this order. */
  | { readonly action: "split"; readonly shard: ShardName; readonly into: readonly ShardName[] }
  | { readonly action: "merge"; readonly shards: readonly ShardName[]; readonly into: ShardName }
  /** Without `into`: over all shards. */
  | { readonly action: "balance"; readonly into?: readonly ShardName[] | undefined };

/** `problem` says what to do instead. */
export type Chosen = { readonly ranges: readonly KeyRange[] } | { readonly problem: string };

/** The hashes with low <= hash < high. */
export type Span = { readonly low: number; readonly high: number };

const hashes = 2 ** 32;

const spansOf = (ranges: readonly KeyRange[]): (Span & KeyRange)[] =>
  ranges.map((range, at) => ({ ...range, high: ranges[at + 1]?.low ?? hashes }));

export const spanOf = (ranges: readonly KeyRange[], name: ShardName): Span | undefined =>
  spansOf(ranges).find(({ shard }) => shard === name);

const overlap = (one: Span, other: Span): number =>
  Math.max(0, Math.min(one.high, other.high) - Math.max(one.low, other.low));

/** Gives the ranges of `from`, which must be neighbours, to `into` in equal parts. */
function divide(ranges: readonly KeyRange[], from: readonly ShardName[], into: readonly ShardName[]): Chosen {
  const empty = from.find((name) => spanOf(ranges, name) === undefined);
  if (empty !== undefined) {
    return { problem: `${empty} has no range: see "quorate shard list"` };
  }
  const taken = into.find((name) => !from.includes(name) && spanOf(ranges, name) !== undefined);
  if (taken !== undefined) {
    return { problem: `${taken} has a range already, and a shard has only one: choose a shard without one` };
  }
  const first = ranges.findIndex(({ shard }) => from.includes(shard));
  if (ranges.slice(first, first + from.length).some(({ shard }) => !from.includes(shard))) {
    const order = ranges.map(({ shard }) => shard).join(", ");
    return {
      problem: `only neighbours can be merged, and the ranges are in the order ${order}: choose neighbours, or use "quorate reshard balance --into"`,
    };
  }
  const { low } = ranges[first] as KeyRange;
  const width = (ranges[first + from.length]?.low ?? hashes) - low;
  if (width < into.length) {
    return { problem: `that range has too few hashes for ${into.length} parts: choose fewer` };
  }
  const parts = into.map((shard, at) => ({ low: low + Math.floor((at * width) / into.length), shard }));
  return { ranges: ranges.toSpliced(first, from.length, ...parts) };
}

/** Those with a range keep their order. The others go between them, so that the most hashes stay where they are. */
function balance(ranges: readonly KeyRange[], into: readonly ShardName[]): KeyRange[] {
  const owners = spansOf(ranges).filter(({ shard }) => into.includes(shard));
  const newcomers = into.filter((name) => spanOf(ranges, name) === undefined);
  type Order = { readonly names: readonly ShardName[]; readonly kept: number };
  // The best order of the slots so far, by how many owners it has placed.
  let best = new Map<number, Order>([[0, { names: [], kept: 0 }]]);
  for (const slot of spansOf(evenRanges(into))) {
    const next = new Map<number, Order>();
    const offer = (placed: number, order: Order): void => {
      if (order.kept > (next.get(placed)?.kept ?? -1)) {
        next.set(placed, order);
      }
    };
    for (const [placed, { names, kept }] of best) {
      const [owner, newcomer] = [owners[placed], newcomers[names.length - placed]];
      if (owner !== undefined) {
        offer(placed + 1, { names: [...names, owner.shard], kept: kept + overlap(owner, slot) });
      }
      if (newcomer !== undefined) {
        offer(placed, { names: [...names, newcomer], kept });
      }
    }
    best = next;
  }
  return evenRanges((best.get(owners.length) as Order).names);
}

function sidesOf(wish: Reshard, shards: readonly ShardName[]): [readonly ShardName[], readonly ShardName[]] {
  switch (wish.action) {
    case "split":
      return [[wish.shard], wish.into];
    case "merge":
      return [wish.shards, [wish.into]];
    case "balance":
      return [shards, wish.into ?? shards];
    default:
      return wish satisfies never;
  }
}

/** `shards`: all of the database, also those without a range. */
export function chooseRanges(
  ranges: readonly KeyRange[],
  shards: readonly ShardName[],
  wish: Reshard,
): Chosen {
  const [from, into] = sidesOf(wish, shards);
  const unknown = [...from, ...into].find((name) => !shards.includes(name));
  if (unknown !== undefined) {
    return { problem: `there is no shard "${unknown}": the shards are ${shards.join(", ")}` };
  }
  if ([from, into].some((names) => names.length === 0 || new Set(names).size < names.length)) {
    return { problem: "a list of shards is empty, or has a shard twice: name each shard once" };
  }
  const chosen = wish.action === "balance" ? { ranges: balance(ranges, into) } : divide(ranges, from, into);
  return "ranges" in chosen && movesBetween(ranges, chosen.ranges).length === 0
    ? { problem: "the shards have these ranges already, so there is nothing to do" }
    : chosen;
}

/** `share`: of all hashes. */
export type Move = { readonly from: ShardName; readonly to: ShardName; readonly share: number };

export function movesBetween(before: readonly KeyRange[], after: readonly KeyRange[]): Move[] {
  return spansOf(before)
    .flatMap((one) =>
      spansOf(after).map((other) => ({
        from: one.shard,
        to: other.shard,
        share: overlap(one, other) / hashes,
      })),
    )
    .filter(({ from, to, share }) => from !== to && share > 0);
}

export const percent = (share: number): string => `${Number((100 * share).toFixed(1))} %`;

/** For people: "40000000-7fffffff (25 %)", or "none". */
export function describeRange(ranges: readonly KeyRange[], shard: ShardName): string {
  const span = spanOf(ranges, shard);
  const hex = (hash: number): string => hash.toString(16).padStart(8, "0");
  return span === undefined
    ? "none"
    : `${hex(span.low)}-${hex(span.high - 1)} (${percent((span.high - span.low) / hashes)})`;
}

/** The one shard that has all keys, as quorate.check_reshard() takes it. */
export const soleShard = ([first, second]: readonly KeyRange[]): ShardName | undefined =>
  second === undefined ? first?.shard : undefined;
