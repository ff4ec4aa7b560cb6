/** Finds the moment from which a query has taken much longer than before. Pure. */
import type { Slowdown } from "./queries-types.ts";

/** The calls of one query that a gateway has reported for one slice of time. */
export type Point = {
  readonly fromAgeMs: number;
  readonly toAgeMs: number;
  readonly calls: number;
  readonly totalMs: number;
};

const minFactor = 2;
/** Smaller differences are within what a busy processor causes. */
const minAddedMs = 0.5;
const minCallsBefore = 5;
/** Fewer calls count only if they are ten times slower. */
const minCallsAfter = 5;
/** A slice with more calls says no more about the usual time. Otherwise the busiest one would outvote all others. */
const maxWeight = 20;

const weightOf = ({ calls }: Point): number => Math.min(calls, maxWeight);
const logMeanOf = ({ calls, totalMs }: Point): number => Math.log(Math.max(totalMs / calls, 0.001));
const sum = (points: readonly Point[], of: (point: Point) => number): number =>
  points.reduce((total, point) => total + of(point), 0);

/** The geometric mean, on which one short pile-up has little effect. */
const usualMs = (points: readonly Point[]): number =>
  Math.exp(sum(points, (point) => weightOf(point) * logMeanOf(point)) / sum(points, weightOf));

/** Returns the index at which the times before and after differ most clearly, or 0 if they never rise. */
function clearestRise(points: readonly Point[]): number {
  const allWeight = sum(points, weightOf);
  const allLogs = sum(points, (point) => weightOf(point) * logMeanOf(point));
  let [weight, logs, best, bestScore] = [0, 0, 0, 0];
  for (const [at, point] of points.slice(0, -1).entries()) {
    weight += weightOf(point);
    logs += weightOf(point) * logMeanOf(point);
    const rise = (allLogs - logs) / (allWeight - weight) - logs / weight;
    const score = rise * Math.sqrt(weight * (allWeight - weight));
    if (score > bestScore) {
      [best, bestScore] = [at + 1, score];
    }
  }
  return best;
}

/** Null if the query is as fast as ever, or is fast again. */
export function slowdownOf(unordered: readonly Point[]): Slowdown | null {
  const points = unordered.filter(({ calls }) => calls > 0).sort((one, other) => other.toAgeMs - one.toAgeMs);
  const at = clearestRise(points);
  const [before, after] = [points.slice(0, at), points.slice(at)];
  const callsOf = (some: readonly Point[]): number => sum(some, ({ calls }) => calls);
  if (callsOf(before) < minCallsBefore) {
    return null;
  }
  const [beforeMs, nowMs] = [usualMs(before), usualMs(after)];
  const factor = callsOf(after) < minCallsAfter ? 10 : minFactor;
  const isSlow = (ms: number): boolean => ms >= factor * beforeMs && ms >= beforeMs + minAddedMs;
  const lastAt = after.findLastIndex((_, index) => callsOf(after.slice(index)) >= minCallsAfter);
  return isSlow(nowMs) && isSlow(usualMs(after.slice(Math.max(0, lastAt))))
    ? { beforeMs, nowMs, sinceMs: Math.round((after[0] as Point).fromAgeMs) }
    : null;
}
