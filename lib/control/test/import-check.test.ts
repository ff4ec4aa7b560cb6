/** A leader of an earlier release drops the parts of a wish that it doesn't know. */
import { test } from "tap";
import { ignoresExclusions } from "../src/import/check.ts";

test("a report that says nothing of the exclusions has ignored them", async (t) => {
  const wish = { leftOut: { schemas: ["vault"], tables: [], extensions: [] } };
  const report = (topic: string) => ({
    source: { version: "18.6", tables: 1, size: "8 MB" },
    findings: [{ level: "warns" as const, topic, text: "", mend: [] }],
  });
  t.equal(ignoresExclusions(wish, report("wal_unbounded")), true);
  t.equal(ignoresExclusions(wish, report("left_out")), false);
  t.equal(ignoresExclusions(wish, report("unmatched")), false);
  t.equal(ignoresExclusions(wish, { ...report("connection"), source: null }), false);
  t.equal(ignoresExclusions({}, report("wal_unbounded")), false);
});
