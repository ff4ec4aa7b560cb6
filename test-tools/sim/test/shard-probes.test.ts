/** Unique values over shards in random orders, with changes of leaders and reshards. QUORATE_SEEDS says how many runs. */
import t from "tap";
import { runProbes } from "../src/shards/probe-run.ts";
import { type ProbeBug, probeBugs } from "../src/shards/probes.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 1_000);

/** The search for a rare bug begins near a seed that has shown it. */
const rare: Partial<Record<ProbeBug, number>> = {
  "the answers needn't cover all keys": 1_070,
  "a probe ignores the lock of a switch": 6_250,
  "a probe leaves no mark": 740,
  "a probe leaves its mark after it has looked": 1_050,
  "a mark outlasts a switch": 10_440,
  "a mark outlasts a restart of the sequence": 16_250,
  "a new mark forgets the probes that came meanwhile": 2_590,
};

function firstViolation(bug: ProbeBug | undefined, count: number, first = 1) {
  const sums = { commits: 0, unprobed: 0, found: undefined as string | undefined };
  for (let seed = first; seed < first + count && sums.found === undefined; seed++) {
    const { commits, unprobed, violation } = runProbes(bug, seed);
    sums.commits += commits;
    sums.unprobed += unprobed;
    sums.found = violation && `seed ${seed}: ${violation}`;
  }
  return sums;
}

t.test("no two committed rows have one value, and nobody waits for ever", async (test) => {
  const { found, commits, unprobed } = firstViolation(undefined, seeds);
  test.equal(found, undefined);
  test.ok(commits > seeds, `${commits} rows were committed`);
  test.ok(unprobed > seeds / 20, `${unprobed} drawn values needed no probe`);
});

t.test("each seeded bug is found", async (test) => {
  for (const bug of probeBugs) {
    const { found } = firstViolation(bug, 30_000, rare[bug]);
    test.match(found, /wait/.test(bug) && !/waiter/.test(bug) ? /for ever/ : /S6/, `${bug}: ${found}`);
  }
});
