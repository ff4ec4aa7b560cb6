// needs: postgres
import { test } from "tap";
import { compare } from "../src/stream/compare.ts";

test("the progress of a comparison counts tables, however many shards have a part of each", async (t) => {
  const reader = { query: async () => ({ rows: [], rowCount: 1 }) };
  const pairings = ["s1", "s2"].flatMap((name) =>
    ["orders", "notes"].map((label) => {
      const table = { label, name: label, owner: "app", columns: [], key: [] };
      const target = { server: { name }, reader, table, generated: [] };
      return { table: { source: table, target: table }, target, sources: [] };
    }),
  );
  const told = new Set<string>();
  const { tables } = await compare(pairings as never, (text) => told.add(text), new AbortController().signal);
  t.same([tables, ...told], [2, "comparing orders (1 of 2)", "comparing notes (2 of 2)"]);
});
