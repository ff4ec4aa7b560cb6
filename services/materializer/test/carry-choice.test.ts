// needs: postgres
import { test } from "tap";
import { chooseCarried, type Weight } from "../src/shards/carry-choice.ts";
import { lanesOf, type PlannedMove, sourcesInOrder } from "../src/shards/move.ts";

const small = { movingRows: 100, movingBytes: 10_000, stayingRows: 1e9, indexWork: 1, scannedBytes: 0 };
const choose = (...tables: readonly Partial<Weight>[]): number[] =>
  chooseCarried(
    tables.map((each, table) => ({ ...small, table, root: table, ...each })),
    750,
  );

test("a table is carried if that fits into the pause, and spares a copy", async (t) => {
  t.same(choose({}, { movingRows: 1e6 }, { movingBytes: 1e9 }, { scannedBytes: 1e9 }), [0]);
  t.same(choose({}, { root: 0, movingRows: 1e6 }, {}), [2], "a follower goes with its parent");
  t.same(
    choose({ movingRows: 70_000, stayingRows: 1e6 }, { movingRows: 70_000 }),
    [1],
    "the larger saving wins",
  );
  t.same(choose({ movingRows: 40_000, stayingRows: 40_000 }, { movingRows: 40_000, stayingRows: 100 }), [0]);
});

test("streams keep their positions when a table is no longer carried", async (t) => {
  const place = { kind: "sharded", key: "team", type: "integer" } as const;
  const whole = [{ low: 0, shard: "s1" }];
  const merge: PlannedMove = {
    id: "0",
    shards: ["s1", "s2"],
    tables: [{ schema: "public", name: "events", isLeaf: true, old: place, new: place }],
    ranges: { old: [...whole, { low: 2 ** 31, shard: "s2" }], new: whole },
  };
  const streamsOf = (move: PlannedMove): string[] =>
    sourcesInOrder(move, "old").filter((source) => lanesOf(move, "old", source).length > 0);
  t.same(streamsOf({ ...merge, carried: [0] }), ["s2"]);
  t.same(streamsOf({ ...merge, carried: [] }), ["s2", "s1"]);
  t.same(streamsOf(merge), ["s1", "s2"], "a plan of release 0.2 keeps its order");
});
