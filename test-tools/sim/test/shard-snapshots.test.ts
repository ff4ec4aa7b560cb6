// needs: time
/** Snapshots over shards in random orders, with changes of leaders. QUORATE_SEEDS says how many runs. */
import t from "tap";
import { runSnapshots } from "../src/shards/snapshot-run.ts";
import { type StampBug, stampBugs } from "../src/shards/stamps.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 10_000);

function firstViolation(bug: StampBug | undefined, count: number): { found?: string; reads: number } {
  let reads = 0;
  for (let seed = 1; seed <= count; seed++) {
    const result = runSnapshots(bug, seed);
    if (result.violations.length > 0) {
      return { found: `seed ${seed}: ${result.violations[0]}`, reads };
    }
    reads += result.reads;
  }
  return { reads };
}

t.test("a snapshot shows a transaction wholly, with all that it has seen, or not at all", async (test) => {
  const { found, reads } = firstViolation(undefined, seeds);
  test.equal(found, undefined);
  test.ok(reads > seeds, `${reads} reads weren't late`);
});

t.test("each seeded bug is found", async (test) => {
  for (const bug of stampBugs) {
    const { found } = firstViolation(bug, 20_000);
    test.match(found, /S4/, `${bug}: ${found}`);
  }
});
