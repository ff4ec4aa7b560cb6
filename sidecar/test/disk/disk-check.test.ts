import { execFileSync } from "node:child_process";
import { closeSync, constants, mkdirSync, openSync, readFileSync, writeFileSync } from "node:fs";
import { createLogger, poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { test } from "tap";
import { DiskCheck } from "../../src/disk-check.ts";

test("a disk that hangs is noticed, and a pause of the sidecar isn't taken for one", async (t) => {
  const paths = nodePaths(t.testdir());
  mkdirSync(paths.state);
  // To open it for writing waits for a reader.
  execFileSync("mkfifo", [paths.diskCheck]);
  const logger = createLogger({ name: "test", level: "silent" });
  const intervalMs = 50;
  const check = new DiskCheck({ paths, intervalMs, changed: () => undefined, logger });
  check.start();
  await poll(() => check.stuckMs > 4 * intervalMs, { what: "the wait to add up", timeoutMs: 60_000 });

  const before = check.stuckMs;
  execFileSync("sleep", ["1"]);
  const added = check.stuckMs - before;
  check.stop();
  const reader = openSync(paths.diskCheck, constants.O_RDONLY | constants.O_NONBLOCK);
  await poll(() => check.stuckMs === 0, { what: "the write to end", timeoutMs: 60_000 });
  closeSync(reader);
  t.ok(added <= intervalMs + 1, `the pause has added ${added} ms`);
});

test("each check empties its file, so that it needs a new block and the file system's journal", async (t) => {
  const paths = nodePaths(t.testdir());
  mkdirSync(paths.state);
  writeFileSync(paths.diskCheck, "x".repeat(100));
  const logger = createLogger({ name: "test", level: "silent" });
  const check = new DiskCheck({ paths, intervalMs: 50, changed: () => undefined, logger });
  check.start();
  t.teardown(() => check.stop());
  const written = (): string | undefined => /^\d.*/s.exec(readFileSync(paths.diskCheck, "utf8"))?.[0];
  t.notMatch(await poll(written, { what: "a check", timeoutMs: 60_000 }), "x");
});
