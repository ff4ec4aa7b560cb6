/** Reshards that carry rows, in random orders. QUORATE_SEEDS says how many runs. */
import t from "tap";
import { type CarryBug, carryBugs, rejectedDesigns } from "../src/shards/carry-bugs.ts";
import { runCarry } from "../src/shards/carry-run.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 300);

function firstViolation(bug: CarryBug | undefined, count: number) {
  const sums = { carried: 0, exchanged: 0, found: undefined as string | undefined };
  for (let seed = 1; seed <= count && sums.found === undefined; seed++) {
    const { carried, exchanged, violation } = runCarry(bug, seed);
    sums.carried += carried;
    sums.exchanged += exchanged;
    sums.found = violation && `seed ${seed}: ${violation}`;
  }
  return sums;
}

t.test("readers, feeds and restores have each row once", async (test) => {
  const { found, carried, exchanged } = firstViolation(undefined, seeds);
  test.equal(found, undefined);
  test.ok(carried > seeds, `${carried} switches have carried rows`);
  test.ok(exchanged > seeds / 10, `${exchanged} switches came after the rows had outgrown the pause`);
});

t.test("each seeded bug is found, and each rejected design has a counterexample", async (test) => {
  for (const [bug, violation] of Object.entries({ ...carryBugs, ...rejectedDesigns })) {
    const { found } = firstViolation(bug as CarryBug, 10_000);
    test.match(found, violation, `${bug}: ${found}`);
  }
});
