/** The rounded costs of the checks. They order a run, and bound the gate and the changed tests in CI. They decide no tier. */
import type { Check } from "./checks.ts";
import type { Ledger, Table } from "./ledger.ts";

export const costsPath = "tests/costs.json";

export type Cost = readonly [seconds: number, processorSeconds: number];
export type Costs = Table<Cost>;

/** Until a check is measured, its cost is guessed. One in tests/ mostly starts whole clusters, and CI takes no long one unmeasured. */
export function costOf({ name, isLong }: Check, costs: Costs): Cost {
  const guess = isLong ? 600 : name.startsWith("tests/") ? 60 : 10;
  return costs[name] ?? [guess, guess];
}

/** What a check adds to a run on two cores, in which the pool keeps about 1.75 of them busy with up to four checks. */
export function addedSeconds(check: Check, costs: Costs): number {
  const [seconds, processorSeconds] = costOf(check, costs);
  return check.isAlone ? seconds : Math.max(processorSeconds / 1.75, seconds / 4);
}

/** To 0.5 below 10, to 5 below 100, and so on. */
function rounded(seconds: number): number {
  const step = 10 ** Math.floor(Math.log10(Math.max(1, seconds))) / 2;
  return Math.max(1, Math.round(seconds / step)) * step;
}

/** A cost is replaced only if the processor time differs by more than hosts and runs do, so the file seldom changes. */
export function costsAfter(checks: readonly Check[], costs: Costs, results: Ledger): Costs {
  return Object.fromEntries(
    checks.flatMap(({ name }): [string, Cost][] => {
      const { result, seconds, processorSeconds: cpu } = results[name] ?? {};
      const known = costs[name];
      if (result !== "passed" || seconds === undefined || cpu === undefined) {
        return known === undefined ? [] : [[name, known]];
      }
      const isClose = known !== undefined && Math.abs(cpu - known[1]) <= Math.max(2, known[1] / 3);
      return [[name, isClose ? known : [rounded(seconds), rounded(cpu)]]];
    }),
  );
}

/** Each check with its tier and cost, the costliest first, and then the sums of each tier. */
export function listOf(checks: readonly Check[], costs: Costs): string {
  const cpu = (check: Check): number => costOf(check, costs)[1];
  const row = (tier: string, seconds: string, processor: string, name: string) =>
    `${tier.padEnd(9)}${seconds.padStart(9)}${processor.padStart(9)}  ${name}`;
  const rows = checks
    .toSorted((a, b) => cpu(b) - cpu(a))
    .map(({ name, tier, isAlone }) => {
      const [seconds = "?", processor = "?"] = costs[name]?.map(String) ?? [];
      return row(tier, seconds, processor, isAlone ? `${name} (alone)` : name);
    });
  const sums = [...Map.groupBy(checks, ({ tier }) => tier)].map(([tier, ofTier]) => {
    const minutes = (secondsOf: (check: Check) => number): string =>
      (ofTier.reduce((sum, check) => sum + secondsOf(check), 0) / 60).toFixed(1);
    const unknown = ofTier.filter(({ name }) => costs[name] === undefined).length;
    const elapsed = minutes((check) => addedSeconds(check, costs));
    return `${tier}: ${ofTier.length} checks, ${minutes(cpu)} processor minutes, about ${elapsed} minutes on two cores, ${unknown} not measured`;
  });
  return [row("tier", "seconds", "CPU", "check"), ...rows, ...sums].join("\n");
}
