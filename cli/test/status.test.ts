// needs: postgres
/** `quorate status` of a cluster that has its files, but no process. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange } from "@quorate/common";
import { writeCluster } from "@quorate/control/providers/local/files.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";

t.test("a cluster that isn't running says so, and how to start it", async (test) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-status-"));
  test.teardown(() => rmSync(dir, { recursive: true }));
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin", basePort: await freePortRange() }));
  const { code, stdout } = await quorate("status", "--dir", dir);
  test.equal(code, 3);
  test.equal(stdout, `cluster main: not running. Start it with: quorate up --dir ${dir}\n`);
  const json = await quorate("status", "--json", "--dir", dir);
  test.equal(json.code, 3);
  test.match(JSON.parse(json.stdout), { cluster: "main", leader: null, nodes: { length: 3 } });
});
