import { test } from "tap";
import { LineNumbers } from "../src/copy/line-numbers.ts";

test("a shard's lines are found in the file, however they are spread over it", async (t) => {
  for (const step of [1, 3, 17, 2 ** 21]) {
    const numbers = new LineNumbers();
    const lines = Array.from({ length: 10_000 }, (_, at) => 1 + at * step + (at > 5000 ? 7 : 0));
    for (const line of lines) {
      numbers.add(1, line);
    }
    t.ok(
      lines.every((line, at) => numbers.inFile(at + 1) === line),
      `${step} apart`,
    );
    t.equal(numbers.inFile(lines.length + 1), "next");
  }
});

test("old lines are forgotten, unless a sorted COPY needs them", async (t) => {
  const [usual, all] = [new LineNumbers(), new LineNumbers()];
  all.keepAll();
  usual.add(3_000_000, 3_000_005);
  all.add(17_000_000, 17_000_005);
  t.same([usual.inFile(1), usual.inFile(1_000_000)], [undefined, 1_000_005]);
  t.same([all.inFile(1), all.inFile(17_000_000)], [6, 17_000_005]);
});
