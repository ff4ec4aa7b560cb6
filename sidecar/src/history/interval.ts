/** Collects the readings of one sample's period, and turns them into figures. It does no I/O. */
import { type Figure, figures } from "@quorate/proto/history-figures.ts";
import { type Activity, type Counters, counterNames } from "./activity.ts";

export type Figures = Partial<Record<Figure, number | undefined>>;

/**
 * Returns what the counters have grown by, between two readings in one run of Postgres. A database that is new, or whose
 * statistics were reset, has counted from 0. One that was dropped takes nothing away.
 */
export function growthOf(before: Activity["databases"], now: Activity["databases"]): Counters {
  const databases = Object.entries(now).map(([key, counters]) => {
    const wasReset = counterNames.some((name) => counters[name] < (before[key]?.[name] ?? 0));
    return { counters, earlier: wasReset ? undefined : before[key] };
  });
  const grown = counterNames.map((name) => {
    const each = databases.map(({ counters, earlier }) => counters[name] - (earlier?.[name] ?? 0));
    return [name, each.reduce((sum, value) => sum + value, 0)];
  });
  return Object.fromEntries(grown);
}

export class Interval {
  readonly #figures = new Map<Figure, { sum: number; max: number; weight: number }>();

  /** Adds a reading. A rate is weighted with the time over which it was measured. */
  add(readings: Figures, weight = 1): void {
    for (const [name, value] of Object.entries(readings) as [Figure, number | undefined][]) {
      if (value !== undefined && Number.isFinite(value)) {
        const before = this.#figures.get(name) ?? { sum: 0, max: value, weight: 0 };
        const [sum, max] = [before.sum + value * weight, Math.max(before.max, value)];
        this.#figures.set(name, { sum, max, weight: before.weight + weight });
      }
    }
  }

  /** Adds amounts that have accrued in `ms`, as rates per second. */
  addAmounts(amounts: Figures, ms: number): void {
    const rates = Object.entries(amounts).map(([name, amount]) => [
      name,
      (1_000 * (amount ?? Number.NaN)) / ms,
    ]);
    this.add(Object.fromEntries(rates), ms);
  }

  /** Values are rounded, which keeps the files small. */
  get figures(): Record<string, number> {
    const values = [...this.#figures].map(([name, { sum, max, weight }]) => {
      const value = figures[name].overTime === "max" ? max : sum / weight;
      return [name, value >= 1_000 ? Math.round(value) : Number(value.toPrecision(4))];
    });
    return Object.fromEntries(values);
  }
}
