import { mkdirSync, writeFileSync } from "node:fs";
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import t from "tap";
import { copyGatewaySection } from "../src/backups/copied-gateway.ts";

const dir = t.testdir();
mkdirSync(`${dir}/data.new`);
const into = { dir, node: { id: "n1" }, ports: {}, host: "127.0.0.1", postgres: {} } as SidecarConfig;

async function restored(gateway: object | undefined, lines?: string, onMachines?: object): Promise<unknown> {
  if (lines !== undefined) {
    writeFileSync(`${dir}/data.new/quorate-access.conf`, lines);
  }
  const query = async () => [{ name: "record", record: { ...emptyRecord, gateway, onMachines } }];
  return (await copyGatewaySection({ query } as unknown as ReplayClient, into)).gateway;
}

t.test("a copy has the record's rules, or else those that release 0.4 kept in a file", async (t) => {
  t.equal(await restored(undefined), undefined, "release 0.3");
  t.equal(await restored(undefined, "hostssl all all all scram-sha-256\n"), undefined, "the default");
  t.match(await restored(undefined, "host all ada all reject\n"), {
    access: [{ user: ["ada"], action: "reject" }],
  });
  t.same(await restored({ workers: 2 }), { workers: 2 }, "the file is older than the record");
  const differing = { m1: { access: [{ user: "ada", action: "allow" }] }, m2: {} };
  t.same(await restored(undefined, undefined, differing), {
    access: [{ address: "samehost", action: "allow" }],
  });
});
