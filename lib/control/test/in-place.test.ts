/** Which programs an upgrade in place accepts, and which ones its way back takes. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "tap";
import { programsForBackup } from "../src/upgrades/installation.ts";
import { judgeVersions } from "../src/upgrades/major/check.ts";

test("all nodes need the same new version", async (t) => {
  t.match(judgeVersions(["18.7", "18.6"]), [{ level: "blocks" }]);
  t.same(judgeVersions(["18.6", "18.6"]), []);
});

test("a backup is restored with the programs of its version", async (t) => {
  const dir = t.testdir({ old: { postgres: "" }, installed: { postgres: "" } });
  writeFileSync(join(dir, "postgres"), "#!/bin/sh\necho 'postgres (PostgreSQL) 18.6'\n", { mode: 0o755 });
  process.env["QUORATE_BIN_DIR_17"] = join(dir, "old");
  process.env["QUORATE_BIN_DIR"] = join(dir, "installed");
  t.equal(await programsForBackup(dir, 18), join(dir, "installed"), "not those that the cluster names");
  t.equal(await programsForBackup(dir, 17), join(dir, "old"));
});
