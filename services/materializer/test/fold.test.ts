// needs: nothing
/** The net effect of random changes must do to a table what they do one by one. */
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { Fold } from "../src/stream/fold.ts";
import type { Row } from "../src/stream/pgoutput.ts";

const values = ["", "a", "=", "b", null];
const texts = (rows: readonly Row[]): string[] => rows.map((row) => JSON.stringify(row)).sort();

function differs(seed: number, key: readonly number[]): boolean {
  const random = new Random(seed);
  const keyOf = (row: Row): string => JSON.stringify(key.length === 0 ? row : key.map((at) => row[at]));
  const newRow = (): Row =>
    [0, 1, 2].map((at) => random.pick(key.includes(at) ? values.slice(0, -1) : values));
  const isFree = (rows: readonly Row[], row: Row): boolean =>
    key.length === 0 || rows.every((each) => keyOf(each) !== keyOf(row));
  const source: Row[] = [];
  let target: Row[] = [];
  for (let group = 0; group < 5; group++) {
    const fold = new Fold(key);
    for (let left = random.below(20); left > 0; left--) {
      const [old] = random.chance(0.6) ? source.splice(random.below(source.length), 1) : [];
      const sent = newRow().map((value, at) =>
        old !== undefined && key.length > 0 && !key.includes(at) && random.chance(0.4) ? undefined : value,
      );
      const row = sent.map((value, at) => (value === undefined ? old?.[at] : value));
      if (isFree(source, row) && (old === undefined || random.chance(0.7))) {
        source.push(row);
        old === undefined ? fold.insert(sent) : fold.update(old, sent);
      } else if (old !== undefined) {
        fold.delete(old);
      }
    }
    const take = (old: Row): Row => {
      const at = target.findIndex((row) => keyOf(row) === keyOf(old));
      return at < 0 ? [] : (target.splice(at, 1)[0] as Row);
    };
    const { deleted, updated, inserted } = fold.net();
    const found = [...deleted, ...updated.map(({ old }) => old)].map(take);
    const replaced = updated.map(({ row }, n) =>
      row.map((value, at) => (value === undefined ? found[deleted.length + n]?.[at] : value)),
    );
    target = [...target, ...replaced, ...inserted];
    if (found.some((row) => row.length === 0) || texts(target).join() !== texts(source).join()) {
      return true;
    }
  }
  return false;
}

for (const key of [[0], [2, 0], []]) {
  test(`with the key (${key})`, async (t) => {
    t.same(
      Array.from({ length: 2_000 }, (_, seed) => seed).filter((seed) => differs(seed, key)),
      [],
    );
  });
}
