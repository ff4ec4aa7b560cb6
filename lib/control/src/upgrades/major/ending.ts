/** The two ends of a major upgrade: the twins take the places of their nodes, or they go. */

import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { twinOf, upgradeRole } from "@quorate/config/twin.ts";
import { manage } from "@quorate/proto/management.ts";
import {
  type Deployment,
  filesOf,
  processesOf,
  programsOf,
  type Shard,
} from "../../deployment/deployment.ts";
import { askLeader as askSidecar, grpcAddress, leaderNode, takePicture } from "../../deployment/observe.ts";
import { withProgressOf } from "../../deployment/progress.ts";
import { betweenSteps } from "../../interrupt.ts";
import { withSession } from "../../nodes/cohort.ts";
import { leave } from "../../nodes/rolling.ts";
import { say } from "../../report.ts";
import { askLeader } from "../../workflows/records.ts";
import { hasMoved, homeLast, type Part, persist, presentNodes, type Upgrade, withNodes } from "./clusters.ts";
import { identifierOf } from "./gateways.ts";
import { labelOf } from "./members.ts";
import { settleRules } from "./rules.ts";
import { awaitTakeover } from "./takeover.ts";

const moveTimeoutMs = 180_000;
/** A stop has a checkpoint. The sidecar ends one that makes no progress. */
const endTimeoutMs = 86_400_000;

/** Standalone orchestrators must forget the old cluster before a new node answers at its addresses. */
async function restartOrchestrators(old: Deployment): Promise<void> {
  const runAgain = processesOf(old).restartOrchestrators();
  await persist("the orchestrators to restart", async () => runAgain());
}

async function retireOld(part: Part, force: boolean): Promise<void> {
  const { old, next, states } = part;
  const serving = presentNodes(part, force).flatMap((node) => {
    const stage = states.get(node.id)?.stage;
    return stage?.name === "in front" ? { node, stage } : [];
  });
  if (serving.length > 0) {
    say(`${labelOf(old)}stopping the old cluster`);
    const retired = { name: "retired", systemIdentifier: await identifierOf(next) } as const;
    await Promise.all(
      serving.map(({ node, stage }) => manage(grpcAddress(node), "stageTwin", { ...stage, ...retired })),
    );
    betweenSteps();
  }
  await restartOrchestrators(old);
}

/** These nodes lead or stream, at these addresses. */
export function awaitWorking(cluster: Shard, nodes: readonly RecordedNode[]): Promise<unknown> {
  const work = async (): Promise<boolean> => {
    const picture = await takePicture(cluster);
    return nodes.every(
      ({ id }) => picture.leader === id || picture.nodes.some((each) => each.id === id && each.streaming),
    );
  };
  const what = 'all nodes of the new cluster ("quorate status --twin")';
  return withProgressOf(cluster, (progress) => persist(what, work, { timeoutMs: moveTimeoutMs, progress }));
}

const awaitGateway = (node: RecordedNode): Promise<void> =>
  awaitTakeover(node.id, () => manage(grpcAddress(node), "describe", {}));

/** Like a rolling restart. The record names a node's next address before it moves, so that orchestrators find it. */
async function moveNodes(part: Part, force: boolean): Promise<void> {
  const { plan, old, states } = part;
  const nodes = presentNodes(part, force);
  const moved = new Set(nodes.map(({ id }) => id).filter((id) => hasMoved(states, id)));
  const places = () => plan.record.nodes.map((node) => (moved.has(node.id) ? node : twinOf(node, plan)));
  let { next } = part;
  await awaitWorking(next, nodes);
  await Promise.all(nodes.filter(({ id }) => moved.has(id)).map(awaitGateway));
  await settleRules(next);
  const leader = await persist("a leader", () => leaderNode(next));
  const waiting = nodes.filter(({ id }) => !moved.has(id));
  for (const node of waiting.toSorted((a, b) => Number(a.id === leader.id) - Number(b.id === leader.id))) {
    await withSession(next, (session) => leave(session, node.id));
    moved.add(node.id);
    await persist("the cluster's record", () => askSidecar(next, "putNodes", { nodes: places() }));
    await manage(grpcAddress(node), "stageTwin", { name: "moving" });
    next = withNodes(next, places());
    await awaitWorking(next, nodes);
    betweenSteps();
    await awaitGateway(node);
    await settleRules(next);
    say(`${node.id} runs PostgreSQL ${plan.major} on its usual ports`);
  }
  const recorded = filesOf(old).listsMembers ? [] : plan.record.nodes;
  await persist("the cluster's record", () => askSidecar(next, "putNodes", { nodes: recorded }));
  await persist("the upgrade's role to be dropped", () =>
    askLeader(next, `drop role if exists ${upgradeRole}`),
  );
  const binDir = [...states.values()].find((state) => state !== null)?.binDir;
  if (binDir !== undefined) {
    programsOf(old).adoptBinDir(binDir);
  }
  processesOf(old).tellGatewaysOfUpgrade(undefined);
}

/** All old shards stop before a node moves. Until the last one has, the new shards look for each other at both addresses. */
export async function takePlaces(upgrade: Upgrade, force: boolean): Promise<void> {
  for (const step of [retireOld, moveNodes]) {
    for (const part of homeLast(upgrade)) {
      await step(part, force);
    }
  }
  await endTwins(upgrade, { keep: false, force });
}

export async function endTwins(
  upgrade: Upgrade,
  { keep, force }: Record<"keep" | "force", boolean>,
): Promise<void> {
  for (const part of homeLast(upgrade)) {
    await Promise.all(
      presentNodes(part, force).map((node) => manage(grpcAddress(node), "endTwin", { keep }, endTimeoutMs)),
    );
  }
}
