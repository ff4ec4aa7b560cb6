/**
 * Which ranges the shards get in a reshard (docs/scale-out.md). A shard has one range, or none, or only isolated keys.
 * Each of those is a range of one hash, cut out of another shard's.
 */
import { type KeyHash, type KeyType, keyTypes } from "./key-hash.ts";
import { hashOfText } from "./key-values.ts";
import { evenRanges, type KeyRange, type ShardName } from "./map.ts";

export type Reshard =
  /** The parts have the order of `into`. `at` has the first hash of each part after the first; otherwise they are equal. */
  | {
      readonly action: "split";
      readonly shard: ShardName;
      readonly into: readonly ShardName[];
      readonly at?: readonly number[] | undefined;
    }
  | { readonly action: "merge"; readonly shards: readonly ShardName[]; readonly into: ShardName }
  /** Without `into`: over all shards but those of isolated keys. */
  | { readonly action: "balance"; readonly into?: readonly ShardName[] | undefined }
  /** Into the shard whose range it lies in: it is no longer isolated. */
  | {
      readonly action: "isolate";
      readonly key: string;
      readonly keyType?: string | undefined;
      readonly into: ShardName;
    };

/** Gives `KeyRange`s. */
export const rangesSql = `select l::float8 as low, name as shard from quorate.shards s,
  unnest(low || more) l
  where l is not null order by 1`;

export const keyTypesSql = "select distinct key_type from quorate.tables where kind = 'sharded' order by 1";

/** A shard then has one range more, as many as quorate.set_ranges() takes. */
const maxIsolated = 100;

/** A narrower range would be taken for isolated keys, even if all of those were cut out of it. */
export const minRangeWidth = (maxIsolated + 2) ** 2;

/** `problem` says what to do instead. */
export type Chosen = { readonly ranges: readonly KeyRange[] } | { readonly problem: string };

/** The hashes with low <= hash < high. */
export type Span = { readonly low: number; readonly high: number };

const hashes = 2 ** 32;

const spansOf = (ranges: readonly KeyRange[]): (Span & KeyRange)[] =>
  ranges.map((range, at) => ({ ...range, high: ranges[at + 1]?.low ?? hashes }));

export const spanOf = (ranges: readonly KeyRange[], name: ShardName): Span | undefined =>
  spansOf(ranges).find(({ shard }) => shard === name);

export const spansOfShard = (ranges: readonly KeyRange[], name: ShardName): Span[] =>
  spansOf(ranges).flatMap(({ low, high, shard }) => (shard === name ? { low, high } : []));

const joined = (ranges: readonly KeyRange[]): KeyRange[] =>
  ranges.filter(({ shard }, at) => shard !== ranges[at - 1]?.shard);

/** `isolated`: the shard of each such hash. `base`: the ranges without them. */
type Layers = { readonly base: readonly KeyRange[]; readonly isolated: ReadonlyMap<KeyHash, ShardName> };

function layersOf(ranges: readonly KeyRange[]): Layers {
  const spans = spansOf(ranges);
  // Two isolated keys of one shard may have neighbouring hashes.
  const wide = new Set(spans.filter(({ low, high }) => high - low > maxIsolated).map(({ shard }) => shard));
  const isolated = spans
    .filter(({ shard }) => !wide.has(shard))
    .flatMap(({ low, high, shard }) =>
      Array.from({ length: high - low }, (_, at) => [low + at, shard] as const),
    );
  const base = joined(ranges.filter(({ shard }) => wide.has(shard)));
  return {
    base: base.map(({ low, shard }, at) => ({ low: at === 0 ? 0 : low, shard })),
    isolated: new Map(isolated),
  };
}

/** The range that a split divides. A shard of isolated keys has none. */
export const wholeSpanOf = (ranges: readonly KeyRange[], name: ShardName): Span | undefined =>
  spanOf(layersOf(ranges).base, name);

const ownerOf = (ranges: readonly KeyRange[], hash: KeyHash): ShardName =>
  (ranges.findLast(({ low }) => low <= hash) as KeyRange).shard;

function flattened({ base, isolated }: Layers): KeyRange[] {
  const borders = [
    ...base.map(({ low }) => low),
    ...[...isolated.keys()].flatMap((hash) => [hash, hash + 1]),
  ];
  const lows = [...new Set(borders)].filter((low) => low < hashes).sort((one, other) => one - other);
  return joined(lows.map((low) => ({ low, shard: isolated.get(low) ?? ownerOf(base, low) })));
}

const overlap = (one: Span, other: Span): number =>
  Math.max(0, Math.min(one.high, other.high) - Math.max(one.low, other.low));

/** Gives the ranges of `from`, which must be neighbours, to `into`. Without `cuts` the parts are equal. */
function divide(
  ranges: readonly KeyRange[],
  from: readonly ShardName[],
  into: readonly ShardName[],
  cuts?: readonly number[],
): Chosen {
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
  if (width < into.length * (maxIsolated + 1)) {
    return { problem: `that range has too few hashes for ${into.length} parts: choose fewer` };
  }
  const lows = cuts ? [low, ...cuts] : into.map((_, at) => low + Math.floor((at * width) / into.length));
  const isNarrow = (each: number, at: number): boolean =>
    (lows[at + 1] ?? low + width) - each < minRangeWidth;
  if (cuts !== undefined && (lows.length !== into.length || lows.some(isNarrow))) {
    return {
      problem: `the split points don't divide the range of ${from.join(", ")} into ${into.length} parts: start the split again`,
    };
  }
  const parts = into.map((shard, at) => ({ low: lows[at] as number, shard }));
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

function sidesOf(spec: Reshard, shards: readonly ShardName[]): [readonly ShardName[], readonly ShardName[]] {
  switch (spec.action) {
    case "split":
      return [[spec.shard], spec.into];
    case "merge":
      return [spec.shards, [spec.into]];
    case "balance":
      return [shards, spec.into ?? shards];
    case "isolate":
      return [shards, [spec.into]];
    default:
      return spec satisfies never;
  }
}

type Isolate = Extract<Reshard, { action: "isolate" }>;

/** `types`: of the sharded tables' keys. */
function hashOfKey(
  { key, keyType }: Isolate,
  types: readonly KeyType[],
): KeyHash | { readonly problem: string } {
  const candidates = keyType === undefined ? types : keyTypes.filter((type) => type === keyType);
  if (candidates.length === 0) {
    const wanted = `name the key's type with --key-type: ${keyTypes.join(", ")}`;
    return {
      problem:
        keyType === undefined
          ? `no table is sharded yet, so ${wanted}`
          : `"${keyType}" is no type of a key, so ${wanted}`,
    };
  }
  const fitting = candidates.filter((type) => hashOfText(type, key) !== undefined);
  const [type, other] = fitting;
  if (type === undefined) {
    return {
      problem: `"${key}" is no key of the type ${candidates.join(" or ")}: write it as "quorate shard list" does`,
    };
  }
  return other === undefined
    ? (hashOfText(type, key) as KeyHash)
    : { problem: `"${key}" could be a key of the type ${fitting.join(" or ")}: choose one with --key-type` };
}

function isolate({ base, isolated }: Layers, spec: Isolate, types: readonly KeyType[]): Chosen {
  const hash = hashOfKey(spec, types);
  if (typeof hash !== "number") {
    return hash;
  }
  const rest = new Map([...isolated].filter(([each]) => each !== hash));
  if (spec.into === ownerOf(base, hash)) {
    return { ranges: flattened({ base, isolated: rest }) };
  }
  if (spanOf(base, spec.into) !== undefined) {
    return { problem: `${spec.into} has a range: choose a new shard, or one that has only isolated keys` };
  }
  return rest.size < maxIsolated
    ? { ranges: flattened({ base, isolated: rest.set(hash, spec.into) }) }
    : { problem: `a database has at most ${maxIsolated} isolated keys: merge one back first` };
}

/** Isolated keys stay where they are, unless a merge names their shard. */
function redivide(
  { base, isolated }: Layers,
  spec: Exclude<Reshard, Isolate>,
  [from, into]: ReturnType<typeof sidesOf>,
): Chosen {
  const isDedicated = (name: ShardName): boolean => [...isolated.values()].includes(name);
  const [target = ""] = into;
  const [givers, owners] = [from.filter(isDedicated), from.filter((name) => !isDedicated(name))];
  if (spec.action === "merge" && owners.length === 0 && spanOf(base, target) === undefined) {
    const moved = [...isolated].map(
      ([hash, shard]) => [hash, givers.includes(shard) ? target : shard] as const,
    );
    return { ranges: flattened({ base, isolated: new Map(moved) }) };
  }
  const takers = spec.action === "balance" && spec.into === undefined ? owners : into;
  const dedicated = [...(spec.action === "split" ? from : []), ...takers].find(isDedicated);
  if (dedicated !== undefined) {
    return {
      problem: `${dedicated} has isolated keys, so it has no range and gets none: merge it back first`,
    };
  }
  const chosen =
    spec.action === "balance"
      ? { ranges: balance(base, takers) }
      : owners.length === 0
        ? { ranges: base }
        : divide(base, owners, takers, spec.action === "split" ? spec.at : undefined);
  if ("problem" in chosen) {
    return chosen;
  }
  const returning =
    spec.action === "merge" ? [...isolated].filter(([, shard]) => givers.includes(shard)) : [];
  const stray = returning.find(([hash]) => ownerOf(chosen.ranges, hash) !== target);
  if (stray !== undefined) {
    const [shard, owner] = [stray[1], ownerOf(chosen.ranges, stray[0])];
    return {
      problem: `a key of ${shard} lies in the range of ${owner}: merge it into that shard, or give each key back with "quorate reshard isolate KEY --into ${owner}"`,
    };
  }
  const staying = [...isolated].filter(([hash]) => !returning.some(([each]) => each === hash));
  return { ranges: flattened({ base: chosen.ranges, isolated: new Map(staying) }) };
}

/** `shards`: all of the database, also those without a range. `types`: of the keys of its sharded tables. */
export function chooseRanges(
  ranges: readonly KeyRange[],
  shards: readonly ShardName[],
  spec: Reshard,
  types: readonly KeyType[] = [],
): Chosen {
  const sides = sidesOf(spec, shards);
  const unknown = sides.flat().find((name) => !shards.includes(name));
  if (unknown !== undefined) {
    return { problem: `there is no shard "${unknown}": the shards are ${shards.join(", ")}` };
  }
  if (sides.some((names) => names.length === 0 || new Set(names).size < names.length)) {
    return { problem: "a list of shards is empty, or has a shard twice: name each shard once" };
  }
  const layers = layersOf(ranges);
  const chosen = spec.action === "isolate" ? isolate(layers, spec, types) : redivide(layers, spec, sides);
  return "ranges" in chosen && movesBetween(ranges, chosen.ranges).length === 0
    ? { problem: "the shards have these ranges already, so there is nothing to do" }
    : chosen;
}

/** `share`: of all hashes. */
export type Move = { readonly from: ShardName; readonly to: ShardName; readonly share: number };

/** One for each pair of shards. */
export function movesBetween(before: readonly KeyRange[], after: readonly KeyRange[]): Move[] {
  const parts = spansOf(before)
    .flatMap((one) =>
      spansOf(after).map((other) => ({
        from: one.shard,
        to: other.shard,
        share: overlap(one, other) / hashes,
      })),
    )
    .filter(({ from, to, share }) => from !== to && share > 0);
  return [...Map.groupBy(parts, ({ from, to }) => `${from} ${to}`).values()].map((same) => ({
    ...(same[0] as Move),
    share: same.reduce((sum, { share }) => sum + share, 0),
  }));
}

const keysText = (count: number): string => `${count} isolated ${count === 1 ? "key" : "keys"}`;

/** For people: "25 % of the keys", or "1 isolated key". */
export const describeShare = (share: number): string =>
  share * hashes <= maxIsolated ? keysText(Math.round(share * hashes)) : `${percent(share)} of the keys`;

export const percent = (share: number): string => `${Number((100 * share).toFixed(1))} %`;

/** For people: "40000000-7fffffff (25 %)", "1 isolated key", or "none". */
export function describeRange(ranges: readonly KeyRange[], shard: ShardName): string {
  const { base, isolated } = layersOf(ranges);
  const span = spanOf(base, shard);
  if (span === undefined) {
    const count = [...isolated.values()].filter((each) => each === shard).length;
    return count === 0 ? "none" : keysText(count);
  }
  const hex = (hash: number): string => hash.toString(16).padStart(8, "0");
  const lacking = [...isolated.keys()].filter((hash) => span.low <= hash && hash < span.high).length;
  const but = lacking === 0 ? "" : ` without ${keysText(lacking)}`;
  return `${hex(span.low)}-${hex(span.high - 1)} (${percent((span.high - span.low) / hashes)})${but}`;
}

/** For each shard of isolated keys: the shards in whose ranges those lie. */
export function originsOfIsolated(ranges: readonly KeyRange[]): Map<ShardName, ShardName[]> {
  const { base, isolated } = layersOf(ranges);
  return new Map(
    [...Map.groupBy(isolated, ([, shard]) => shard)].map(([shard, keys]) => [
      shard,
      [...new Set(keys.map(([hash]) => ownerOf(base, hash)))],
    ]),
  );
}

/** The one shard that has all keys, as quorate.check_reshard() takes it. */
export const soleShard = ([first, second]: readonly KeyRange[]): ShardName | undefined =>
  second === undefined ? first?.shard : undefined;
