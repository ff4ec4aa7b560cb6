import { chmodSync, existsSync, readdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { test } from "tap";
import { paths } from "../src/providers/local/files.ts";
import { fillDirectory } from "../src/providers/local/restore.ts";
import { untilStopped, up } from "../src/providers/local/up.ts";
import { linesTo, reportingTo } from "../src/report.ts";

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

test("a directory that the user may not create is refused with advice", async (t) => {
  const closed = t.testdir();
  chmodSync(closed, 0o555);
  const isRoot = process.geteuid?.() === 0;
  if (isRoot) {
    process.seteuid?.(65_534);
  }
  // The directory is made before the first await.
  const filled = fillDirectory(path.join(closed, "new"), async () => undefined);
  if (isRoot) {
    process.seteuid?.(0);
  }
  await t.rejects(filled, /you may not write to .*new: choose another directory with --into/);
});

test("up in the foreground ends when its supervisor has", async (t) => {
  const lines: string[] = [];
  const add = (line: string) => lines.push(line);
  const noSignal = new Promise(() => undefined);
  await reportingTo(linesTo({ log: add, error: add }), () => untilStopped([{ dir: t.testdir() }], noSignal));
  t.match(lines, [/supervisor has ended/]);
});
