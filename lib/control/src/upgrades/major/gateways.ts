/** Gateways change their cluster by a takeover. The old cluster serves before and after it, so clients move one by one. */

import type { TwinStage } from "@quorate/config/twin.ts";
import { manage } from "@quorate/proto/management.ts";
import { processesOf, type Shard } from "../../deployment/deployment.ts";
import { grpcAddress } from "../../deployment/observe.ts";
import { betweenSteps } from "../../interrupt.ts";
import { say } from "../../report.ts";
import { askLeader } from "../../workflows/records.ts";
import { type Part, persist, presentNodes, refusal, type Upgrade } from "./clusters.ts";

const turnMs = 10_000;

/** A gateway keeps its leases until its last client has moved. */
async function gatewaysOf({ file }: Shard): Promise<string[]> {
  const asked = file.nodes.map((node) =>
    manage(grpcAddress(node), "twin", {}, 5_000).then(
      ({ gateways }) => gateways,
      () => [],
    ),
  );
  return [...new Set((await Promise.all(asked)).flat())];
}

/** Gateways take turns, because their clients wait while the new processes connect. A slow one holds nobody up. */
async function awaitFewer(left: Shard, most: number): Promise<void> {
  const areFewer = async () => (await gatewaysOf(left)).length <= Math.max(most, 0);
  await persist("a gateway", areFewer, { timeoutMs: turnMs }).catch(() => undefined);
}

export async function identifierOf(cluster: Shard): Promise<string> {
  const sql = "select system_identifier::text as id from pg_control_system()";
  return persist("a leader", async () => (await askLeader<{ id: string }>(cluster, sql))[0]?.id ?? false);
}

const lagging = (part: Part, { name }: TwinStage, force: boolean) =>
  presentNodes(part, force).filter(({ id }) => (part.states.get(id)?.stage.name ?? name) !== name);

/** They run no gateways, but their stage says that their twins may have served. Returns the identifiers of those. */
async function stageOthers(
  { others }: Upgrade,
  to: "old" | "new",
  force: boolean,
): Promise<Record<string, string>> {
  const identifiers: Record<string, string> = {};
  for (const part of others) {
    let stage: TwinStage = { name: "beside" };
    if (to === "new") {
      stage = { name: "in front", systemIdentifier: await identifierOf(part.next) };
      identifiers[part.old.file.cluster] = stage.systemIdentifier;
    }
    await Promise.all(
      lagging(part, stage, force).map((node) => manage(grpcAddress(node), "stageTwin", stage)),
    );
  }
  return identifiers;
}

export async function moveGateways(upgrade: Upgrade, to: "old" | "new", force = false): Promise<void> {
  const { plan, old, next, others } = upgrade;
  const left = to === "new" ? old : next;
  const shards = await stageOthers(upgrade, to, force);
  const known =
    to === "new"
      ? { systemIdentifier: await identifierOf(next), ...(others.length > 0 && { shards }) }
      : undefined;
  const setting = known && { portOffset: plan.portOffset, ...known };
  const stage: TwinStage = known ? { name: "in front", ...known } : { name: "beside" };
  const nodes = lagging(upgrade, stage, force);
  if (nodes.length === 0 && (await gatewaysOf(left)).length === 0) {
    return;
  }
  say(`the gateways restart for the ${to} cluster; their clients stay connected`);
  const all = (await gatewaysOf(left)).length;
  await awaitFewer(left, all - processesOf(old).tellGatewaysOfUpgrade(setting));
  for (const node of nodes) {
    const before = (await gatewaysOf(left)).length;
    await manage(grpcAddress(node), "stageTwin", stage);
    betweenSteps();
    await awaitFewer(left, before - Number(node.ports.pooler !== undefined));
  }
  await persist("the gateways", async () => (await gatewaysOf(left)).length === 0).catch(async () => {
    const change = setting ? `add "upgrade": ${JSON.stringify(setting)} to` : 'remove "upgrade" from';
    throw refusal(
      `these gateways (host-process-run) haven't changed: ${(await gatewaysOf(left)).join(", ")}. ` +
        `If you run them yourself, ${change} their gateway.json, and restart them with --take-over. Then run this command again`,
    );
  });
}
