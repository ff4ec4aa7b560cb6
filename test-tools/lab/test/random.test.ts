/** Seeds that were written down must go on meaning the same. */
import t from "tap";
import { Random } from "../src/random.ts";

t.test("the sequence of a seed is for good", async (t) => {
  const random = new Random(7);
  t.same(
    Array.from({ length: 8 }, () => random.below(1000)),
    [11, 61, 976, 699, 521, 405, 466, 239],
  );
  t.same(random.shuffle([1, 2, 3, 4, 5]), [3, 4, 1, 2, 5]);
  t.same(
    Array.from({ length: 5 }, () => random.whole(3, 5)),
    [4, 3, 4, 3, 4],
  );
  const network = Random.stream(7, "network");
  t.same(
    Array.from({ length: 5 }, () => network.below(1000)),
    [642, 802, 377, 4, 764],
  );
});

t.test("each choice is possible, and nothing else", async (t) => {
  const random = new Random(1);
  const many = <Item>(choose: () => Item) => [...new Set(Array.from({ length: 200 }, choose))].sort();
  t.same(
    many(() => random.below(3)),
    [0, 1, 2],
  );
  t.same(
    many(() => random.whole(2, 4)),
    [2, 3, 4],
  );
  t.same(
    many(() => random.pick(["a", "b"])),
    ["a", "b"],
  );
  t.same(
    many(() => random.chance(0.5)),
    [false, true],
  );
  t.same(random.shuffle([3, 1, 2]).sort(), [1, 2, 3]);
  t.throws(() => random.pick([]), RangeError);
});
