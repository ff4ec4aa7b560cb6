// needs: time
/** Commands that leave a note in the records of the shards, against sidecars that only answer. */
import { type ClusterRecord, emptyRecord } from "@quorate/config/cluster-record.ts";
import { leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { type SidecarHandlers, startSidecarServer } from "@quorate/proto";
import { addManagement } from "@quorate/proto/management.ts";
import t, { type Test } from "tap";
import { readSecret } from "../src/access/accounts.ts";
import { choosePolicy } from "../src/nodes/membership.ts";
import { reportingTo } from "../src/report.ts";

async function shardWith(t: Test, cluster: string, more: object, record: ClusterRecord = emptyRecord) {
  const describe = async () => ({
    cluster,
    node: "n1",
    app: { user: "app", database: "app" },
    ports: { postgres: 5434, grpc: 5435, http: 5436 },
    run: "1",
    versions: { installed: "0.5.0", sidecar: "0.5.0", gateway: null, orchestrator: null, postgres: null },
    decisions: null,
    policies: [],
    warnings: [],
    record,
  });
  const handlers = { describe, record: async () => record, ...more };
  const management = { handlers, hasCertificates: false, asked: () => {} } as never;
  const server = await startSidecarServer(
    { host: "127.0.0.1", port: 0, onError: () => {}, more: (grpc) => addManagement(grpc, management) },
    { getStatus: async () => leaderStatus("n1") } as Partial<SidecarHandlers> as SidecarHandlers,
  );
  t.teardown(() => server.stop());
  const nodes = [{ id: "n1", zone: "a", host: "127.0.0.1", ports: { grpc: server.port } }];
  return { file: { cluster, nodes } };
}

t.test("one secret backup notes the key as saved on each shard that it has printed", async (t) => {
  const noted: string[] = [];
  const shards = ["s1", "s2", "s3"];
  const twins = await Promise.all(
    shards.map((name) =>
      shardWith(t, name, {
        secret: async () => (name === "s3" ? Promise.reject(new Error("it fails")) : "{}"),
        noteSavedKey: async () => ({ count: noted.push(name) }),
      }),
    ),
  );
  const home = { file: { ...twins[0]?.file, shards }, twins };
  await reportingTo({ event: () => undefined }, () => readSecret(home as never, "backup", true));
  t.same(noted.splice(0).sort(), ["s1", "s2"]);

  const later: (() => Promise<unknown>)[] = [];
  const printing = {
    event: () => undefined,
    afterResult: (action: () => Promise<unknown>) => void later.push(action),
  };
  await reportingTo(printing, () => readSecret(home as never, "backup", true));
  t.same(noted, [], "the key isn't saved before it has been written");
  await later[0]?.();
  t.same(noted.sort(), ["s1", "s2"]);
});

t.test("a chosen policy replaces the one that a restored cluster would inherit", async (t) => {
  let ended = 0;
  const inheritedPolicy = { name: "cross-zone", options: {}, nodes: 3 };
  const dropInheritedPolicy = async () => ({ count: ++ended });
  const shard = await shardWith(t, "main", { dropInheritedPolicy }, { ...emptyRecord, inheritedPolicy });
  const cluster = { ...shard, provider: { changeNodes: async () => undefined } } as never;
  await choosePolicy(cluster, "majority", { dryRun: true });
  t.equal(ended, 0);
  await choosePolicy(cluster, "majority", {});
  t.equal(ended, 1);
});
