import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange } from "@quorate/common";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { term } from "@quorate/consensus";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import { type NodeStatus, type SidecarHandlers, startSidecarServer } from "@quorate/proto";
import { addManagement } from "@quorate/proto/management.ts";
import { test } from "tap";
import { localBackup } from "../src/backups/backup-section.ts";
import { backupConfigOf } from "../src/providers/local/backups.ts";
import { shardsOf } from "../src/providers/local/files.ts";
import { isSuspendedWithPoint, makeLastPoint } from "../src/providers/local/last-point.ts";
import { writeShards } from "../src/providers/local/shard-files.ts";

const description = {
  cluster: "s1",
  app: { user: "app", database: "app" },
  run: "1",
  versions: { installed: "0.3.0", sidecar: "0.3.0", gateway: null, orchestrator: null, postgres: null },
  decisions: null,
  policies: [],
  warnings: [],
  record: emptyRecord,
};

test("shards that were suspended with a restore point need no other one when they stop", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(dir, { recursive: true, force: true }));
  chmodSync(dir, 0o755);
  const home = writeShards(
    { dir, shards: 2, nodes: 2, basePort: await freePortRange(2) },
    "/bin",
    localBackup("/bin/false"),
  );
  t.ok(backupConfigOf(home), "without backups no point would be needed");
  let hasPoint = true;
  let unusual: Record<string, Partial<NodeStatus>> = {};
  for (const { id, host, ports } of shardsOf(home).flatMap(({ file }) => file.nodes)) {
    const describe = async () => ({
      ...description,
      node: id,
      ports,
      isSuspendedWithPoint: hasPoint && id === "s1n1",
    });
    const management = { handlers: { describe }, hasCertificates: false, asked: () => {} } as never;
    const getStatus = async () =>
      statusOf(id, { cluster: id.slice(0, 2), sleep: "suspended", ...unusual[id] });
    const server = await startSidecarServer(
      { host, port: ports.grpc, onError: () => {}, more: (grpc) => addManagement(grpc, management) },
      { getStatus } as Partial<SidecarHandlers> as SidecarHandlers,
    );
    t.teardown(() => server.stop());
  }
  const warnings: unknown[] = [];
  await makeLastPoint(home, { warn: (...said: unknown[]) => warnings.push(said) } as never);
  t.same(warnings, []);

  unusual = { s2n2: { sleep: "waking" } };
  t.notOk(await isSuspendedWithPoint(home), "another shard wakes");
  unusual = { s1n2: { promisedTerm: term(3) } };
  t.notOk(await isSuspendedWithPoint(home), "the point is from an earlier suspension");
  [unusual, hasPoint] = [{}, false];
  t.notOk(await isSuspendedWithPoint(home), "the suspension was forced");
});
