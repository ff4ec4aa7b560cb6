/** Change feeds over shards in random orders. QUORATE_SEEDS says how many runs. */
import t from "tap";
import { runFeed } from "../src/shards/feed-run.ts";
import { type FeedBug, feedBugs } from "../src/shards/feed-shard.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 100);

function firstViolation(bug: FeedBug | undefined, count: number) {
  const sums = { transactions: 0, restarts: 0, found: undefined as string | undefined };
  for (let seed = 1; seed <= count && sums.found === undefined; seed++) {
    const { transactions, restarts, violation } = runFeed(bug, seed);
    sums.transactions += transactions;
    sums.restarts += restarts;
    sums.found = violation && `seed ${seed}: ${violation}`;
  }
  return sums;
}

t.test("a consumer gets each change once, and in order for each key", async (test) => {
  const { found, transactions, restarts } = firstViolation(undefined, seeds);
  test.equal(found, undefined);
  test.ok(transactions > 10 * seeds, `${transactions} transactions were delivered`);
  test.ok(restarts > seeds, `consumers went to another gateway ${restarts} times`);
});

t.test("each seeded bug is found", async (test) => {
  for (const bug of feedBugs) {
    const { found } = firstViolation(bug, 1_000);
    test.type(found, "string", `${bug}: ${found?.slice(0, 120)}`);
  }
});
