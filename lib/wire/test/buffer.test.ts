import { randomBytes } from "node:crypto";
import t from "tap";
import { copyShort, receivesInto, sameShort, wordsOf } from "../src/buffer.ts";

t.test("a short copy moves the bytes that Buffer.copy moves, and no others", async (t) => {
  const input = randomBytes(40).subarray(3);
  receivesInto(input);
  for (const from of [input, randomBytes(37)]) {
    for (let length = 0; length < 14; length++) {
      const [ours, theirs] = [Buffer.alloc(21).subarray(1), Buffer.alloc(20)];
      copyShort(from, 5, 5 + length, wordsOf(ours), 2);
      from.copy(theirs, 2, 5, 5 + length);
      t.same(ours, theirs);
    }
  }
});

t.test("a comparison notices each byte", async (t) => {
  const input = randomBytes(20);
  receivesInto(input);
  for (const from of [input, randomBytes(20)]) {
    const changed = (at: number) =>
      wordsOf(from.subarray(3, 14).map((byte, each) => (each === at ? ~byte : byte)));
    t.ok(sameShort(from, 3, 14, changed(-1)));
    t.notOk(Array.from({ length: 11 }, (_, at) => sameShort(from, 3, 14, changed(at))).includes(true));
  }
});
