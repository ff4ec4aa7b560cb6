/** Gateways change their cluster by a takeover. The old cluster serves before and after it, so clients move one by one. */
import { readFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { manage } from "@quorate/proto/management.ts";
import { type OpenCluster, paths, writeJson } from "../cluster/files.ts";
import { tellSupervisor } from "../cluster/membership.ts";
import { betweenSteps } from "../interrupt.ts";
import { grpcAddress } from "../sightings.ts";
import { say } from "../voice.ts";
import { askLeader } from "../workflows/records.ts";
import { persist, presentNodes, refusal, type Upgrade } from "./clusters.ts";

/** Those of a local cluster that belong to no node. */
export function tellOwnGateways({ dir, file }: OpenCluster, upgrade: object | undefined): void {
  for (const { id } of file.gateways) {
    const before = JSON.parse(readFileSync(paths.gatewayConfig(dir, id), "utf8")) as { upgrade?: object };
    if (!isDeepStrictEqual(before.upgrade, upgrade)) {
      writeJson(paths.gatewayConfig(dir, id), { ...before, upgrade });
    }
  }
  if (file.gateways.length > 0) {
    tellSupervisor(dir);
  }
}

/** A gateway keeps its leases until its last client has moved. */
async function gatewaysOf({ file }: OpenCluster): Promise<string[]> {
  const asked = file.nodes.map((node) =>
    manage(grpcAddress(node), "twin", {}, 5_000).then(
      ({ gateways }) => gateways,
      () => [],
    ),
  );
  return [...new Set((await Promise.all(asked)).flat())];
}

export async function identifierOf(cluster: OpenCluster): Promise<string> {
  const sql = "select system_identifier::text as id from pg_control_system()";
  return persist("a leader", async () => (await askLeader<{ id: string }>(cluster, sql))[0]?.id ?? false);
}

export async function moveGateways(upgrade: Upgrade, to: "old" | "new", force = false): Promise<void> {
  const { plan, old, next, states } = upgrade;
  const left = to === "new" ? old : next;
  const setting =
    to === "new" ? { portOffset: plan.portOffset, systemIdentifier: await identifierOf(next) } : undefined;
  const stage = setting
    ? ({ name: "in front", systemIdentifier: setting.systemIdentifier } as const)
    : ({ name: "beside" } as const);
  const nodes = presentNodes(upgrade, force).filter(
    ({ id }) => (states.get(id)?.stage.name ?? stage.name) !== stage.name,
  );
  if (nodes.length === 0 && (await gatewaysOf(left)).length === 0) {
    return;
  }
  say(`the gateways restart for the ${to} cluster; their clients stay connected`);
  tellOwnGateways(old, setting);
  for (const node of nodes) {
    await manage(grpcAddress(node), "stageTwin", stage);
    betweenSteps();
  }
  await persist("the gateways", async () => (await gatewaysOf(left)).length === 0).catch(async () => {
    const change = setting ? `add "upgrade": ${JSON.stringify(setting)} to` : 'remove "upgrade" from';
    throw refusal(
      `these gateways (host-process-run) haven't changed: ${(await gatewaysOf(left)).join(", ")}. ` +
        `If you run them yourself, ${change} their gateway.json, and restart them with --take-over. Then run this command again`,
    );
  });
}
