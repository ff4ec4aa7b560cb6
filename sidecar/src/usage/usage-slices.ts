/**
 * What gateways have reported in the last hours, in memory. Older reports are added up into longer slices, so that
 * there are at most about 65. They are kept compressed, because the nodes of a fleet share a process.
 */
import {
  addUsages,
  keptUsageMs,
  packUsage,
  trimUsage,
  type Usage,
  type UsageSlice,
  unpackUsage,
  usageLimits,
} from "@quorate/proto/query-usage.ts";

const minute = 60_000;
/** Up to which age slices have which length. Each length is a multiple of the one before. */
const tiers = [
  [2 * minute, 5_000],
  [10 * minute, 30_000],
  [30 * minute, 2.5 * minute],
  [keptUsageMs, 15 * minute],
] as const;

type Slice = { readonly fromMs: number; readonly toMs: number; readonly packed: string };

export class UsageSlices {
  /** The oldest comes first. */
  #slices: readonly Slice[] = [];

  /** `fromMs`: when the gateway had reported before. */
  add(usage: Usage, fromMs: number, nowMs: number): void {
    const all = [...this.#slices, { fromMs, toMs: nowMs, packed: packUsage(usage) }];
    const kept = all.filter(({ toMs }) => nowMs - toMs < keptUsageMs);
    const groups = Map.groupBy(kept, ({ toMs }) => {
      const [, lengthMs] = tiers.find(([ageMs]) => nowMs - toMs < ageMs) ?? tiers[3];
      // Slices are merged when the whole of the longer one is old enough, so that each is unpacked only once a tier.
      const endMs = (Math.floor(toMs / lengthMs) + 1) * lengthMs;
      const [, dueMs] = tiers.find(([ageMs]) => nowMs - endMs < ageMs) ?? tiers[3];
      return `${dueMs} ${Math.floor(toMs / dueMs)}`;
    });
    this.#slices = [...groups.values()].map(merge);
  }

  /** Times are ages, so that the reader needn't trust this machine's clock. */
  read(nowMs: number): UsageSlice[] {
    return this.#slices
      .filter(({ toMs }) => nowMs - toMs < keptUsageMs)
      .map(({ fromMs, toMs, packed }) => ({ fromAgeMs: nowMs - fromMs, toAgeMs: nowMs - toMs, packed }));
  }
}

function merge(slices: readonly Slice[]): Slice {
  if (slices.length === 1) {
    return slices[0] as Slice;
  }
  return {
    fromMs: Math.min(...slices.map(({ fromMs }) => fromMs)),
    toMs: Math.max(...slices.map(({ toMs }) => toMs)),
    packed: packUsage(trimUsage(addUsages(slices.map(({ packed }) => unpackUsage(packed))), usageLimits)),
  };
}
