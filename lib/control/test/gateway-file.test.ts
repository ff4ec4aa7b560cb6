/** gateway.json belongs to the operator: only the list of nodes follows the cluster. */
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import t from "tap";
import { paths, writeCluster, writeJson } from "../src/providers/local/files.ts";
import { addNodeFiles, planNode, removeNodeFiles } from "../src/providers/local/membership.ts";
import { planCluster } from "../src/providers/local/plan.ts";

const dir = mkdtempSync(path.join(tmpdir(), "gateway-file-"));
t.teardown(() => rmSync(dir, { recursive: true }));

t.test("an operator's changes stay when nodes come and go", async (t) => {
  const cluster = writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin" }));
  const name = paths.gatewayConfig(dir, "g1");
  const read = () => JSON.parse(readFileSync(name, "utf8"));
  const made = read();
  t.notOk("drainMs" in made, "the default counts");
  const changed = {
    ...made,
    zone: "elsewhere",
    listen: { ...made.listen, host: "0.0.0.0" },
    metrics: { ...made.metrics, host: "0.0.0.0" },
    limits: { clients: 7 },
  };
  writeJson(name, changed);

  const grown = addNodeFiles(cluster, planNode(cluster, {}));
  const { sidecars, ...rest } = read();
  t.equal(sidecars.length, 4);
  t.same({ ...rest, sidecars: made.sidecars }, changed);
  removeNodeFiles(grown, "n4");
  t.same(read(), changed);
});
