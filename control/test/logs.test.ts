/** Whose logs `quorate logs` shows, without a running cluster. */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import t from "tap";
import { openCluster, paths, writeCluster } from "../src/providers/local/files.ts";
import { planCluster } from "../src/providers/local/plan.ts";
import { logs } from "../src/status/logs.ts";

t.test("the gateway's log is shown by its id", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-logs-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin" }));
  const line = { level: "info", time: new Date(), component: "gateway", msg: "a login failed" };
  writeFileSync(paths.gatewayLog(dir, "g1"), `${JSON.stringify(line)}\n`);
  const printed = t.capture(console, "log");
  await logs(openCluster(dir), "g1", {});
  t.match(printed.args(), [[/g1 .*a login failed/]]);
  await t.rejects(logs(openCluster(dir), "g9", {}), /o3, g1/);
});
