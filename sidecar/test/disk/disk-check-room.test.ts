import { mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createLogger, poll, run } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import t from "tap";
import { DiskCheck } from "../../src/disk-check.ts";

const skip = process.getuid?.() !== 0 && "only root can mount a file system";

t.test("a full disk is still full when the data has been put aside", { skip }, async (t) => {
  const parent = mkdtempSync(path.join(tmpdir(), "quorate-full-"));
  const paths = nodePaths(path.join(parent, "node"));
  mkdirSync(paths.root);
  // It has no room for a segment of WAL.
  await run("mount", ["-t", "tmpfs", "-o", "size=4m", "tmpfs", paths.root]);
  for (const directory of [path.join(paths.data, "pg_wal"), paths.state, paths.log]) {
    mkdirSync(directory, { recursive: true });
  }
  const told: (string | null)[] = [];
  const check = new DiskCheck({
    paths,
    intervalMs: 100,
    changed: () => told.push(check.full),
    logger: createLogger({ name: "test", file: path.join(parent, "log") }),
  });
  t.teardown(async () => {
    check.stop();
    await run("umount", ["--lazy", paths.root]);
    rmSync(parent, { recursive: true, force: true });
  });
  const untilTold = (count: number) =>
    poll(() => told.length >= count, { what: "a report", timeoutMs: 60_000 });
  check.start();
  await untilTold(1);
  renameSync(paths.data, `${paths.data}.lost`);
  await untilTold(2);
  t.same(told, [paths.data, paths.state]);
});
