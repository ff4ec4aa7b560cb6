import { runBackup } from "@quorate/backup/backup-work.ts";
import { createLogger } from "@quorate/common";
import { test } from "tap";
import type { BackupEvent } from "../../src/backup/backup-events.ts";
import { BackupRunner } from "../../src/backup/backup-runner.ts";

test("the outcome in a backup's event repeats neither its reason nor its duration", async (t) => {
  const backups: object[] = [];
  const pgbackrest = {
    info: async () => ({ kind: "ok", backups: [...backups] }),
    command: async () => backups.push({ label: "1", node: "n1" }),
    manifestFault: async () => null,
    versionFailure: async () => ({ message: "nothing expires" }),
  };
  const told: BackupEvent[] = [];
  const runner = new BackupRunner({
    work: {
      pgbackrest,
      config: { postgres: { binDir: import.meta.dirname } },
      signal: new AbortController().signal,
    } as never,
    logger: createLogger({ name: "test", level: "silent" }),
    clock: Date.now,
    changed() {},
    ended() {},
    tell: (event) => told.push(event),
  });
  const reason = "it is due";
  runner.begin({
    what: "full backup",
    row: "backup",
    reason,
    run: (work) => runBackup(work, { type: "full", reason, from: "n1" }, "self"),
    done: ({ run }) => t.match(run.message, /^full backup made: it is due; nothing expires \([\d.]+ s\)$/),
  });
  await runner.end();
  t.has(told, [{ reason, outcome: "full backup made from n1; nothing expires" }]);
});
