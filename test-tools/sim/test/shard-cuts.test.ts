// needs: time
/** Restores of all shards to random moments (S7). QUORATE_SEEDS says of how many histories. */
import t from "tap";
import { cutBugs, cutCore, runCuts } from "../src/shards/cut-run.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 150);

t.test(
  "a copy has whole transactions, no value twice, and the moment within the clocks' error",
  async (test) => {
    const hows: Record<string, number> = {};
    const violations: string[] = [];
    for (let seed = 1; seed <= seeds && violations.length === 0; seed++) {
      const result = runCuts(cutCore, seed);
      violations.push(...result.violations.map((each) => `seed ${seed}: ${each}`));
      for (const how of result.hows) {
        hows[how] = (hows[how] ?? 0) + 1;
      }
    }
    test.same(violations, []);
    test.same(
      Object.keys(hows).sort(),
      [
        "a point",
        "by the clocks",
        "moved back",
        "no decision",
        "other shards",
        "short",
        "without an empty shard",
      ],
      JSON.stringify(hows),
    );
  },
);

t.test("each seeded bug is found", async (test) => {
  for (const [name, [bug, expected]] of Object.entries(cutBugs)) {
    let [seed, found] = [0, undefined as string | undefined];
    while (found === undefined && ++seed <= 1_500) {
      found = runCuts({ ...cutCore, ...bug }, seed).violations.find((each) => expected.test(each));
    }
    test.ok(found, `${name}: seed ${seed}: ${found}`);
  }
});
