import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { hashInteger } from "../src/key-hash.ts";
import { evenRanges, type KeyRange, shardOf } from "../src/map.ts";
import { coversAllKeys, readSpan } from "../src/probe.ts";
import { chooseRanges, describeRange, movesBetween, type Reshard, spansOfShard } from "../src/ranges.ts";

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
  const narrow = [three[0] as KeyRange, { low: 150, shard: "s2" }];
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

const ownerOf = (ranges: readonly KeyRange[], key: number): string =>
  shardOf({ name: "", type: "integer", ranges }, hashInteger(BigInt(key)));

function after(ranges: readonly KeyRange[], wish: Reshard): readonly KeyRange[] {
  const chosen = chooseRanges(ranges, all, wish, ["integer"]);
  if ("problem" in chosen) {
    throw new Error(chosen.problem);
  }
  return chosen.ranges;
}

test("an isolated key keeps its shard through other reshards, and goes back", async (t) => {
  const two = evenRanges(["s1", "s2"]);
  const keys = Array.from({ length: 200 }, (_, key) => key);
  for (const key of keys.slice(0, 20)) {
    const owner = ownerOf(two, key);
    const isolated = after(two, { action: "isolate", key: `${key}`, into: "s5" });
    t.same(
      keys.filter((each) => ownerOf(isolated, each) !== ownerOf(two, each)),
      [key],
    );
    t.same(movesBetween(two, isolated), [{ from: owner, to: "s5", share: 2 ** -32 }]);
    t.same(after(isolated, { action: "merge", shards: ["s5"], into: owner }), two);
    t.same(after(isolated, { action: "merge", shards: [owner, "s5"], into: owner }), two);
    t.same(after(isolated, { action: "isolate", key: `${key}`, into: owner }), two);
    const balanced = after(isolated, { action: "balance" });
    const split = after(isolated, { action: "split", shard: owner, into: [owner, "s3"] });
    for (const ranges of [
      balanced,
      split,
      after(isolated, { action: "merge", shards: ["s1", "s2"], into: "s1" }),
    ]) {
      t.same(
        keys.filter((each) => ownerOf(ranges, each) === "s5"),
        [key],
      );
    }
    t.equal(ownerOf(after(isolated, { action: "merge", shards: ["s5"], into: "s4" }), key), "s4");
  }
});

test("what can't be isolated or merged back says why", async (t) => {
  const two = evenRanges(["s1", "s2"]);
  const [owner, other] = ownerOf(two, 7) === "s1" ? ["s1", "s2"] : ["s2", "s1"];
  const seven = { action: "isolate", key: "7", into: "s5" } as const;
  const isolated = after(two, seven);
  t.equal(describeRange(isolated, "s5"), "1 isolated key");
  t.match(describeRange(isolated, owner), /\(50 %\) without 1 isolated key$/);
  t.throws(() => after(two, { ...seven, into: other }), /has a range/);
  t.throws(() => after(two, { ...seven, key: "seven" }), /no key of the type integer/);
  t.throws(() => after(two, { ...seven, keyType: "money" }), /no type of a key/);
  t.throws(() => after(isolated, seven), /nothing to do/);
  t.throws(() => after(isolated, { action: "merge", shards: ["s5"], into: other }), /lies in the range of/);
  t.throws(() => after(isolated, { action: "split", shard: "s5", into: ["s3", "s4"] }), /has isolated keys/);
  t.throws(() => after(isolated, { action: "balance", into: ["s1", "s5"] }), /has isolated keys/);
  t.match(chooseRanges(two, all, seven, ["integer", "text"]), { problem: /--key-type/ });
  let full: readonly KeyRange[] = evenRanges(["s1"]);
  for (let key = 0; key < 100; key++) {
    full = after(full, { ...seven, key: `${key}` });
  }
  t.equal(spansOfShard(full, "s1").length, 101);
  t.throws(() => after(full, { ...seven, key: "100" }), /at most 100/);
});

test("a probe without the answer of an isolated key's shard is incomplete", async (t) => {
  const [around, own] = [readSpan("0,8", `7,${2 ** 32}`), readSpan("7", "8")];
  t.same([coversAllKeys([around, own]), coversAllKeys([around])], [true, false]);
});
