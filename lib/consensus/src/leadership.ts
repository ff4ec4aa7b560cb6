/**
 * What operators have decided about leaders (docs/production.md). Every node tells it with its status, so whoever can
 * recruit enough nodes knows it, and needs no leader to ask. Safety never depends on it.
 */

import type { CohortNode } from "./ruleset.ts";

export type Preference = {
  readonly zone?: string | undefined;
  /** By node. They replace those of the ruleset. */
  readonly priorities?: Readonly<Record<string, number>> | undefined;
};

/** Each node counts down on its own monotonic clock, and only while it runs. So no count is ever too low. */
export type Pause = { readonly id: string; readonly leftMs: number };

export type Leadership = Preference & {
  /** The highest one counts. 0: nothing was ever decided. */
  readonly version: number;
  /** For how long a preferred node must have been sound. 0 or absent: the leadership doesn't return by itself. */
  readonly returnAfterMs?: number | undefined;
  readonly pause?: Pause | undefined;
};

/** What one node has said, and how long ago. */
export type Told = { readonly leadership?: Leadership | undefined; readonly ageMs?: number };

export function newestLeadership(told: readonly Told[]): Leadership | undefined {
  let newest: Leadership | undefined;
  for (const { leadership } of told) {
    if (leadership !== undefined && leadership.version > (newest?.version ?? 0)) {
      newest = leadership;
    }
  }
  return newest;
}

/** The lowest count is the best one: a node that has learnt of the pause late doesn't lengthen it. 0: no pause. */
export function pauseLeftMs(told: readonly Told[]): number {
  const pause = newestLeadership(told)?.pause;
  if (pause === undefined) {
    return 0;
  }
  const counts = told.flatMap(({ leadership, ageMs = 0 }) =>
    leadership?.pause?.id === pause.id ? [leadership.pause.leftMs - ageMs] : [],
  );
  return Math.max(0, Math.min(...counts));
}

type Place = Pick<CohortNode, "zone" | "priority"> & { readonly id: string };

/** Negative if `a` is preferred: by the zone, and then by the priority. */
export function byPreference({ zone, priorities = {} }: Preference, a: Place, b: Place): number {
  const near = (place: Place): number => Number(zone !== undefined && place.zone === zone);
  const priority = ({ id, priority = 0 }: Place): number =>
    Object.hasOwn(priorities, id) ? (priorities[id] ?? 0) : priority;
  return near(b) - near(a) || priority(b) - priority(a);
}

/** In seconds, by node. Every node tells all of them. */
export type ReplayDelays = Readonly<Record<string, number>>;

/** By how many seconds this observer replays late on purpose; 0: it doesn't. Default: the node that tells. */
export function replayDelayOf(
  { node, replayDelays = {} }: { readonly node: string; readonly replayDelays?: ReplayDelays | undefined },
  id = node,
): number {
  return Object.hasOwn(replayDelays, id) ? (replayDelays[id] ?? 0) : 0;
}
