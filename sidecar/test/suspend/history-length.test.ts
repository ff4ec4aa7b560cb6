/** The warning about many terms counts timelines. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { historyFileName } from "@quorate/backup/wal-archive.ts";
import t from "tap";
import { HistoryLength } from "../../src/sleep/history-length.ts";

t.test("a recovery's jump is no long history", async (t) => {
  const data = t.testdir({ pg_wal: {} });
  const length = new HistoryLength();
  const warnings = (term: number, lines: number): string[] => {
    writeFileSync(
      join(data, "pg_wal", historyFileName(term)),
      "1\t0/1000000\tbegin of a term\n\n".repeat(lines),
    );
    return length.warnings(data, term);
  };
  t.same(warnings(100_001, 3), []);
  t.match(warnings(100_002, 100_001), [/become slow/]);
});
