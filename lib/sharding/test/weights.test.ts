import assert from "node:assert";
import * as fc from "fast-check";
import { test } from "tap";
import { chooseRanges, minRangeWidth, spanOf } from "../src/ranges.ts";
import { cutsByWeight, sumOf } from "../src/weights.ts";

const all = { low: 0, high: 2 ** 32 };
const names = ["s1", "s2", "s3", "s4"];
const split = (into: string[], at: number[] | undefined) =>
  chooseRanges([{ low: 0, shard: "s1" }], names, { action: "split", shard: "s1", into, at });

test("each part gets a key, and differs from its share by no more than the heaviest key", async (t) => {
  const hash = fc.integer({ min: 1, max: 100_000 }).map((each) => each * 2 * minRangeWidth);
  const key = fc.record({ hash, weight: fc.integer({ min: 1, max: 1_000 }) });
  const samples = fc.uniqueArray(key, {
    minLength: 4,
    maxLength: 200,
    size: "max",
    selector: (each) => each.hash,
  });
  const property = fc.property(samples, fc.integer({ min: 2, max: 4 }), (keys, parts) => {
    const into = names.slice(0, parts);
    const chosen = split(into, cutsByWeight(all, keys, parts));
    assert("ranges" in chosen);
    for (const { low, high } of into.flatMap((name) => spanOf(chosen.ranges, name) ?? all)) {
      const own = sumOf(keys.filter((each) => low <= each.hash && each.hash < high));
      assert(own > 0 && Math.abs(own - sumOf(keys) / parts) <= Math.max(...keys.map(({ weight }) => weight)));
    }
  });
  await t.resolves(fc.assert(property, { seed: 1, numRuns: 200 }));
});

test("too few keys give no cuts, and wrong cuts are refused", async (t) => {
  t.equal(cutsByWeight(all, [{ hash: 2 ** 31, weight: 1 }], 2), undefined);
  for (const at of [[], [5], [2 ** 32], [2 ** 30, 2 ** 31]]) {
    t.match(split(["s1", "s2"], at), { problem: /split points/ });
  }
});
