import { mkdirSync } from "node:fs";
import { setImmediate } from "node:timers/promises";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import t from "tap";
import { guardOf, PortGuard } from "../../src/logins/port-guard.ts";

const paths = nodePaths(t.testdir());
mkdirSync(paths.own, { recursive: true });
const config = { node: { id: "n1" }, ports: {}, postgres: {} } as SidecarConfig;

t.test("a node learns its gateways' addresses, and keeps its rules without a record", async (t) => {
  const access = [{ user: "ada", action: "allow" }];
  const record = { ...emptyRecord, version: 1, gateway: { access } };
  const [guard, { signal }] = [new PortGuard(config, paths, undefined), new AbortController()];
  guard.keep(record);
  const peers = ["10.0.7.1:4000", "::ffff:10.0.7.1:4001", "fd00::7:4002", "unknown"];
  const steps: string[] = [];
  const load = async (): Promise<void> => {
    await setImmediate();
    steps.push("loaded");
  };
  await Promise.all(
    peers.map((peer) => guard.admitGateway(peer, signal, load).then(() => steps.push("told"))),
  );
  t.equal(steps.join(), "loaded,told,told,loaded,told,told");
  guard.keep(record);
  new PortGuard(config, paths, undefined).keep(emptyRecord);
  t.same(guardOf(config, paths), {
    access,
    othersAccess: [],
    gateways: ["10.0.7.1", "fd00::7"],
    needsTls: false,
  });
  guard.keep({ ...record, gateway: {} });
  t.equal(guardOf(config, paths), undefined, "control");
});
