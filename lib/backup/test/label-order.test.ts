/** After a backup that a wrong clock has dated ahead. tests/long/wrong-clock.slow.test.ts has the real pgBackRest. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "@quorate/common";
import t from "tap";
import { labelShortfall, zoneAhead } from "../src/label-order.ts";

const shortfall = (own: string, latest: string) =>
  labelShortfall(`ERROR: [106]: new backup label '${own}' is not later than latest backup label '${latest}'`);

t.test("the next label is just later than the latest", async (t) => {
  const latest = "20261230-020000F_20261230-030000D";
  t.equal(shortfall("20261230-010000F", latest), 3_601);
  t.equal(shortfall("20261230-020000F_20261230-010000I", latest), 7_201);
  t.equal(labelShortfall("ERROR: [082]: WAL segment was not archived"), undefined);
  const directory = mkdtempSync(join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(directory, { recursive: true }));
  const env = { TZ: await zoneAhead(directory, 366 * 86_400) };
  t.equal((await run("date", ["--date=@0", "+%F %T"], { env })).stdout.trim(), "1971-01-02 00:00:00");
});
