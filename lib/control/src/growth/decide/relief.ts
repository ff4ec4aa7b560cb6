/** How far a shard exceeds its limits, which of its keys should leave, and where they can go. It is pure. */
import { formatBytes } from "@quorate/common";
import type { GrowthSettings } from "@quorate/config/growth.ts";
import { percent, type Reshard, spanOf, wholeSpanOf } from "@quorate/sharding/ranges.ts";
import { byHash, cutsByWeight, heaviestKey, sumOf } from "@quorate/sharding/weights.ts";
import type { Measure, Part, ShardFacts } from "./facts.ts";

/** A key with more of a shard's weight gets a shard of its own. */
const dominantShare = 0.5;
/** With more, that would only move the problem. */
const soleShare = 0.95;
/** A spare shard may have keys of other databases, up to this part of the limits. */
const maxSpareUse = 0.25;

export type Use = {
  readonly shard: ShardFacts;
  readonly by: Measure;
  /** 1 is exactly at the limit. */
  readonly ratio: number;
  readonly text: string;
};

/** Returns the use of the limit that is closest, or exceeded most. */
export function useOf(shard: ShardFacts, { maxSizeBytes, maxLoad }: GrowthSettings): Use {
  const total = (by: Measure): number => shard.parts.reduce((sum, part) => sum + part[by].total, 0);
  const [size, load] = [total("size") / (maxSizeBytes ?? Infinity), total("load") / (maxLoad ?? Infinity)];
  const has = (amount: string, limit: unknown): string => `${shard.name} has ${amount} (limit ${limit})`;
  return maxSizeBytes !== null && size >= load
    ? { shard, by: "size", ratio: size, text: has(formatBytes(total("size")), formatBytes(maxSizeBytes)) }
    : { shard, by: "load", ratio: load, text: has(`${total("load").toFixed(2)} busy sessions`, maxLoad) };
}

export type Relief = {
  readonly part: Part;
  /** It continues "the plan is to". */
  readonly text: string;
  readonly leavingBytes: number;
  readonly change: (target: string) => Reshard;
};

function reliefIn(part: Part, { shard: { name }, by }: Use): Relief | string {
  const { keys, total } = part[by];
  const bytesOf = (leaves: (hash: number) => boolean): number =>
    (part.size.total * sumOf(part.size.keys.filter(({ hash }) => leaves(hash)))) /
    (sumOf(part.size.keys) || 1);
  if (by === "load" && sumOf(keys) < total / 2) {
    return "most of that load comes from statements without a key, which every new shard would get, too";
  }
  const heaviest = heaviestKey(keys);
  const span = wholeSpanOf(part.ranges, name);
  // The null key has no text, so it is never `heaviest`.
  const soleWeight = soleShare * sumOf(keys);
  if (byHash(keys).some(({ weight }) => weight > soleWeight)) {
    return "nearly all of that belongs to one key, which can't be split. Give the shard larger machines, and raise the limit";
  }
  if (heaviest !== undefined && (heaviest.share > dominantShare || span === undefined)) {
    return {
      part,
      text: `give the key with ${percent(heaviest.share)} of the ${by} of ${part.database} on ${name} its own shard`,
      leavingBytes: bytesOf((hash) => hash === heaviest.hash),
      change: (into) => ({ action: "isolate", key: heaviest.text, keyType: heaviest.type, into }),
    };
  }
  const [cut] = (span && cutsByWeight(span, keys, 2)) ?? [];
  if (cut === undefined) {
    return 'its samples have too few keys to choose a split. See "quorate shard list"';
  }
  return {
    part,
    text: `split ${part.database} on ${name} into halves of equal ${by}`,
    leavingBytes: bytesOf((hash) => hash >= cut),
    change: (target) => ({ action: "split", shard: name, into: [name, target], at: [cut] }),
  };
}

/** It divides the shard's heaviest database. A text says why nothing would help. */
export function reliefFor(use: Use): Relief | string {
  const heaviest = use.shard.parts.reduce((one, other) =>
    other[use.by].total > one[use.by].total ? other : one,
  );
  return reliefIn(heaviest, use);
}

/** Returns the one with the most room. A shard that has another database's isolated keys stays theirs. */
export function spareFor({ part }: Relief, all: readonly Use[]): ShardFacts | undefined {
  const isDedicated = ({ name, parts }: ShardFacts): boolean =>
    parts.some(({ ranges }) => spanOf(ranges, name) !== undefined && wholeSpanOf(ranges, name) === undefined);
  return all
    .filter(({ ratio }) => ratio <= maxSpareUse)
    .map(({ shard }) => shard)
    .filter(
      (shard) => !shard.isReserved && !isDedicated(shard) && spanOf(part.ranges, shard.name) === undefined,
    )
    .sort((one, other) => other.freeBytes - one.freeBytes)[0];
}

/** Half as much again is for WAL, and for what is written during the copy. */
export function lackOfRoom({ name, freeBytes }: ShardFacts, copiedBytes: number): string | undefined {
  const needed = 1.5 * copiedBytes;
  return freeBytes < needed
    ? `That needs ${formatBytes(needed)} on each node of ${name}, but one has only ${formatBytes(freeBytes)} free. Enlarge the disks`
    : undefined;
}
