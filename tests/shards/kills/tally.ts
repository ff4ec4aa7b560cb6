/** What a run of kills has done. `node tests/shards/kills/tally.ts FILE…` adds up the files that runs have written. */
import { readFileSync } from "node:fs";
import { steps } from "./steps.ts";

export const victims = ["gateway", "leader", "decider", "orchestrator", "sidecar"] as const;
/** "leader" is the Postgres that leads a participant, "decider" the one that leads the decider. */
export type Victim = (typeof victims)[number];

export type Tally = {
  readonly seeds: readonly number[];
  /** By a victim: its kills. By "victim: step": the transfers that were there when it was killed. And some others. */
  readonly counts: Record<string, number>;
  readonly longestInDoubtMs: number;
};

function addUp(tallies: readonly Tally[]): Tally {
  const counts: Record<string, number> = {};
  for (const [name, count] of tallies.flatMap((tally) => Object.entries(tally.counts))) {
    counts[name] = (counts[name] ?? 0) + count;
  }
  const longestInDoubtMs = Math.max(...tallies.map((tally) => tally.longestInDoubtMs));
  return { seeds: tallies.flatMap(({ seeds }) => seeds), counts, longestInDoubtMs };
}

export function describeTally({ seeds, counts, longestInDoubtMs }: Tally): string {
  const row = (cells: readonly unknown[]): string => `| ${cells.join(" | ")} |`;
  const kills = victims.map((victim) => counts[victim] ?? 0);
  const others = Object.entries(counts).filter(
    ([name]) => !victims.some((victim) => name.startsWith(victim)),
  );
  return [
    row(["step", ...victims]),
    `|${"---|".repeat(victims.length + 1)}`,
    ...steps.map(({ name }) => row([name, ...victims.map((victim) => counts[`${victim}: ${name}`] ?? 0)])),
    row([`**${kills.reduce((a, b) => a + b)} kills**`, ...kills]),
    "",
    `seeds ${seeds.join(", ")}; in doubt for at most ${longestInDoubtMs} ms`,
    ...others.sort().map(([name, count]) => `${name}: ${count}`),
  ].join("\n");
}

if (import.meta.main) {
  console.log(
    describeTally(addUp(process.argv.slice(2).map((file) => JSON.parse(readFileSync(file, "utf8"))))),
  );
}
