import { existsSync, readdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { test } from "tap";
import { paths } from "../src/providers/local/files.ts";
import { fillDirectory } from "../src/providers/local/restore.ts";
import { up } from "../src/providers/local/up.ts";

test("up refuses a directory until its restore has ended", async (t) => {
  const dir = t.testdir();
  await fillDirectory(dir, () => t.rejects(up({ dir, detach: true }), { code: "restore_unfinished" }));
  t.same(readdirSync(dir), []);
});

test("a restore that fails leaves the directory as it was", async (t) => {
  const empty = t.testdir();
  delete process.env["QUORATE_KEEP"];
  for (const dir of [empty, path.join(empty, "new")]) {
    const fail = async () => {
      writeFileSync(paths.clusterFile(dir), "");
      throw new Error("no backup");
    };
    await t.rejects(fillDirectory(dir, fail), /no backup/);
    t.same(existsSync(empty) && readdirSync(empty), []);
  }
});
