/** Whose logs `quorate logs` shows, without a running cluster. */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import t from "tap";
import { openCluster, paths, writeCluster } from "../src/providers/local/files.ts";
import { planCluster } from "../src/providers/local/plan.ts";
import { deployLocally } from "../src/providers/local/provider.ts";
import { type Event, reportingTo } from "../src/report.ts";
import { logs } from "../src/status/logs.ts";

t.test("the gateway's log is shown by its id", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-logs-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin" }));
  const line = { level: "info", time: new Date(), component: "gateway", msg: "a login failed" };
  writeFileSync(paths.gatewayLog(dir, "g1"), `${JSON.stringify(line)}\n`);
  const events: Event[] = [];
  await reportingTo({ event: (event) => void events.push(event) }, () =>
    logs(deployLocally(openCluster(dir)), "g1", {}),
  );
  t.match(events, [{ kind: "log", line: { source: "g1", text: /a login failed/ } }]);
  await t.rejects(logs(deployLocally(openCluster(dir)), "g9", {}), /o3, g1/);
});
