import t from "tap";
import { receiptBugs, runReceipts } from "../src/receipts.ts";

const seeds = Array.from({ length: Number(process.env["QUORATE_SEEDS"] ?? 3_000) }, (_, index) => index + 1);

t.test("what a client is told after a loss agrees with the final log", async (t) => {
  const results = seeds.map((seed) => ({ seed, ...runReceipts(seed) }));
  t.same(
    results.filter(({ wrong }) => wrong > 0),
    [],
  );
  t.ok(results.some(({ committed }) => committed > 0) && results.some(({ rolledBack }) => rolledBack > 0));
});

t.test("each seeded bug gives a wrong answer", async (t) => {
  for (const bug of receiptBugs) {
    t.ok(
      seeds.some((seed) => runReceipts(seed, bug).wrong > 0),
      bug,
    );
  }
});
