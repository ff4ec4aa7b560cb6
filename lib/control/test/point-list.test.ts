/** The list of the restore points that commands have made. */
import { mkdirSync } from "node:fs";
import { test } from "tap";
import { backupsAt } from "../src/deployment/backups.ts";
import type { LocalShard } from "../src/deployment/deployment.ts";
import { paths } from "../src/providers/local/files.ts";

test("commands that run at once keep all their points", async (t) => {
  const home = { dir: t.testdir() } as LocalShard;
  mkdirSync(paths.shards(home.dir), { recursive: true });
  const names = ["3fa1", "3fa2", "3fa3"].map((end) => `shards-20261226-050000-${end}`);
  const backups = { s1: "20261226-040000F" };
  await Promise.all(
    names.map((name) =>
      backupsAt(home).keepRequested({ name, at: "2026-12-26T05:00:00.000Z", backups, decided: [] }),
    ),
  );
  t.same((await backupsAt(home).requested()).map(({ name }) => name).sort(), names);
});
