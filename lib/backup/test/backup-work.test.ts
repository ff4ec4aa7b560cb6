import t from "tap";
import { type BackupWork, runVerify } from "../src/backup-work.ts";

t.test("a failure's words stay short enough for a node's status", async (t) => {
  const command = () => Promise.reject(new Error(`first ${"x".repeat(8 << 20)} last`));
  const outcome = await runVerify({ pgbackrest: { command } } as unknown as BackupWork);
  t.ok(JSON.stringify(outcome).length < 10_000);
  t.ok(/^first .* last$/.test(outcome.run.message));
});
