// needs: postgres
/** A sidecar that restarts, as in an upgrade, leaves its gateway's clients to the next gateway. */
import { poll } from "@quorate/common";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { manage } from "@quorate/proto/management.ts";
import pg from "pg";
import t from "tap";

await t.test("a client keeps its connection and its settings", async (t) => {
  const cluster = await TestCluster.start(t, { nodes: 1, zones: "a" });
  const node = cluster.node("n1");
  const url = Object.assign(new URL(gatewayUrl(cluster.open) ?? ""), { port: node.ports.pooler });
  const client = new pg.Client(url.href);
  const errors: string[] = [];
  client.on("error", ({ message }) => errors.push(message));
  await client.connect();
  t.teardown(() => client.end());
  await client.query("set work_mem = '7MB'");

  const describe = () => manage(grpcAddress(node), "describe", {}).catch(() => undefined);
  const before = await describe();
  await manage(grpcAddress(node), "restartSidecar", { dryRun: false });
  await poll(
    async () => {
      const now = await describe();
      return now !== undefined && now.run !== before?.run && now.versions.gateway !== null;
    },
    { what: "the next sidecar and its gateway", timeoutMs: 120_000 },
  );
  await cluster.waitUntilWhole();
  t.same(errors, [], "the connection has stayed open");
  t.same((await client.query("show work_mem")).rows, [{ work_mem: "7MB" }]);
});
