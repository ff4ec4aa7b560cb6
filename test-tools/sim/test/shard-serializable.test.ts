// needs: time
/** SERIALIZABLE over shards in random orders, with savepoints and lost leaders. QUORATE_SEEDS says how many histories. */
import t from "tap";
import { type SerialBug, serialBugs } from "../src/shards/predicates.ts";
import { runSerial } from "../src/shards/serial-run.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 30_000);

function firstViolation(bug: SerialBug | undefined, count: number): { found?: string; committed: number } {
  let [commits, transactions] = [0, 0];
  for (let seed = 1; seed <= count; seed++) {
    const result = runSerial(bug, seed);
    if (result.violation !== undefined) {
      return { found: `seed ${seed}: ${result.violation}`, committed: 0 };
    }
    commits += result.commits;
    transactions += result.transactions;
  }
  return { committed: commits / transactions };
}

t.test("committed transactions have a serial order, and shared snapshots are consistent", async (test) => {
  const { found, committed } = firstViolation(undefined, seeds);
  test.equal(found, undefined, `${seeds} histories`);
  test.ok(committed > 0.5, `${Math.round(100 * committed)} % of the transactions commit`);
});

t.test("each seeded bug is found", async (test) => {
  for (const bug of serialBugs) {
    const { found } = firstViolation(bug, 30_000);
    test.match(found, bug.includes("kept snapshot") ? /S4/ : /S9/, `${bug}: ${found}`);
  }
});
