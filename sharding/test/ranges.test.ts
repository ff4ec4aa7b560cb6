import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { evenRanges, type KeyRange } from "../src/map.ts";
import { chooseRanges, describeRange, movesBetween, type Reshard } from "../src/ranges.ts";

const all = ["s1", "s2", "s3", "s4", "s5"];
const three: KeyRange[] = [
  { low: 0, shard: "s1" },
  { low: 0x4000_0000, shard: "s3" },
  { low: 0x8000_0000, shard: "s2" },
];

function outcome(wish: Reshard, ranges = three, shards = all): string {
  const chosen = chooseRanges(ranges, shards, wish);
  return "problem" in chosen
    ? chosen.problem
    : chosen.ranges.map(({ low, shard }) => `${shard}@${(low / 2 ** 24).toString(16).slice(0, 2)}`).join(" ");
}

test("a split and a merge change only the ranges that they name", async (t) => {
  t.equal(outcome({ action: "split", shard: "s2", into: ["s2", "s5"] }), "s1@0 s3@40 s2@80 s5@c0");
  t.equal(outcome({ action: "split", shard: "s1", into: ["s4", "s5"] }), "s4@0 s5@20 s3@40 s2@80");
  t.equal(outcome({ action: "merge", shards: ["s2", "s3"], into: "s2" }), "s1@0 s2@40");
  t.equal(outcome({ action: "merge", shards: ["s1", "s3"], into: "s4" }), "s4@0 s2@80");
});

test("what can't be done says why", async (t) => {
  t.match(outcome({ action: "split", shard: "s9", into: ["s1"] }), /no shard "s9": the shards are s1, /);
  t.match(outcome({ action: "split", shard: "s4", into: ["s4", "s5"] }), /^s4 has no range/);
  t.match(outcome({ action: "split", shard: "s2", into: ["s2", "s1"] }), /^s1 has a range already/);
  t.match(outcome({ action: "split", shard: "s2", into: ["s4", "s4"] }), /twice/);
  t.match(outcome({ action: "split", shard: "s2", into: ["s2"] }), /nothing to do/);
  t.match(outcome({ action: "merge", shards: ["s1", "s2"], into: "s1" }), /in the order s1, s3, s2/);
  t.match(outcome({ action: "balance", into: [] }), /empty/);
  t.match(outcome({ action: "balance" }, evenRanges(all)), /nothing to do/);
  const narrow = [three[0] as KeyRange, { low: 1, shard: "s2" }];
  t.match(outcome({ action: "split", shard: "s1", into: ["s1", "s3"] }, narrow), /too few hashes/);
});

test("two shards become four, and two again, and half of the hashes move each time", async (t) => {
  const [two, four] = [evenRanges(["s1", "s2"]), all.slice(0, 4)];
  const grown = chooseRanges(two, four, { action: "balance" });
  const ranges = "ranges" in grown ? grown.ranges : [];
  t.same(movesBetween(two, ranges), [
    { from: "s1", to: "s3", share: 0.25 },
    { from: "s2", to: "s4", share: 0.25 },
  ]);
  t.same(chooseRanges(ranges, four, { action: "balance", into: ["s2", "s1"] }), { ranges: two });
  t.equal(describeRange(two, "s2"), "80000000-ffffffff (50 %)");
  t.equal(describeRange(two, "s3"), "none");
});

function* interleavings(one: readonly string[], other: readonly string[]): Generator<string[]> {
  if (one.length === 0 || other.length === 0) {
    yield [...one, ...other];
    return;
  }
  for (const rest of interleavings(one.slice(1), other)) {
    yield [...one.slice(0, 1), ...rest];
  }
  for (const rest of interleavings(one, other.slice(1))) {
    yield [...other.slice(0, 1), ...rest];
  }
}

test("no other place for the new shards would move fewer hashes", async (t) => {
  const random = new Random(20);
  for (let round = 0; round < 100; round++) {
    const owners = all.slice(0, 1 + random.below(5));
    const newcomers = ["n1", "n2", "n3"].slice(0, 1 + random.below(3));
    const before = evenRanges(owners).map(({ low, shard }) => ({
      low: low && low + random.below(2 ** 29),
      shard,
    }));
    const moved = (after: readonly KeyRange[]) =>
      movesBetween(before, after).reduce((sum, { share }) => sum + share, 0);
    const chosen = chooseRanges(before, [...owners, ...newcomers], { action: "balance" });
    const least = Math.min(...[...interleavings(owners, newcomers)].map((order) => moved(evenRanges(order))));
    t.equal("ranges" in chosen && moved(chosen.ranges), least);
  }
});
