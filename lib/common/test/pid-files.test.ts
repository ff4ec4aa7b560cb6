import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import t from "tap";
import { livePid, takePidFile } from "../src/pid-files.ts";

t.test("a lock counts, and a number doesn't", async (test) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-pid-"));
  test.teardown(() => rmSync(dir, { recursive: true }));
  const file = path.join(dir, "x.pid");
  for (const name of [file, path.join(dir, "postmaster.pid")]) {
    for (const number of [process.ppid, readdirSync("/proc/self/task").at(-1)]) {
      writeFileSync(name, `${number}\n`);
      test.equal(livePid(name), undefined, "another process, or a thread, has the number now");
    }
  }
  const release = takePidFile(file);
  test.equal(livePid(file), process.pid);
  writeFileSync(file, "4000000\n");
  test.equal(takePidFile(file), undefined, "as from another container, whose numbers mean nothing here");
  release?.();
  test.ok(takePidFile(file));
});
