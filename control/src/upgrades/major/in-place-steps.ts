/** The steps of an upgrade in place, from the running old cluster to the decision (docs/decisions/0023). */
import { randomBytes } from "node:crypto";
import { messageOf } from "@quorate/common";
import type { NodeStatus } from "@quorate/proto";
import type { InPlaceStep } from "@quorate/proto/in-place.ts";
import { manage } from "@quorate/proto/management.ts";
import { type ClusterNode, findNode, type Shard } from "../../deployment/deployment.ts";
import { grpcAddress } from "../../deployment/observe.ts";
import { cliErrors } from "../../error-codes.ts";
import { betweenSteps } from "../../interrupt.ts";
import { say } from "../../report.ts";
import type { Programs } from "./check.ts";

export const workTimeoutMs = 24 * 3_600_000;
const attendMs = 3_000;
const answerTimeoutMs = 20_000;

/** Returns when the upgrade is decided. The nodes do the rest. */
export async function reachDecision(
  cluster: Shard,
  leader: NodeStatus,
  { major, needsArchive }: { readonly major: number; readonly needsArchive: boolean },
  programs: Programs,
): Promise<void> {
  const id = randomBytes(24).toString("base64url");
  const source = findNode(cluster, leader.node);
  const others = cluster.file.nodes.filter((node) => node.id !== source.id);
  const held: ClusterNode[] = [];
  const ask = (nodes: readonly ClusterNode[], step: InPlaceStep, timeoutMs = answerTimeoutMs) =>
    nodes.map((node) => manage(grpcAddress(node), "inPlaceStep", { id, step }, timeoutMs));
  // A node that dies ends the attempt at once, also while another one works.
  const lost = Promise.withResolvers<unknown>();
  const attending = setInterval(() => Promise.all(ask(held, "attend")).catch(lost.resolve), attendMs);
  const take = async (nodes: readonly ClusterNode[], step: InPlaceStep, line: string): Promise<void> => {
    if (nodes.length > 0) {
      betweenSteps();
      say(`${nodes.map((node) => node.id).join(", ")}: ${line}`);
      await Promise.race([
        Promise.all(ask(nodes, step, workTimeoutMs)),
        lost.promise.then((error) => Promise.reject(error)),
      ]);
    }
  };
  let outcome = "The upgrade is given up, and the cluster continues with its old data";
  try {
    for (const node of [source, ...others]) {
      await manage(grpcAddress(node), "inPlaceHold", {
        id,
        major,
        needsArchive,
        binDir: programs.get(node.id)?.binDir ?? "",
        source: { id: source.id, address: grpcAddress(source) },
        peers: cluster.file.nodes.filter((each) => each.id !== node.id).map(grpcAddress),
        term: leader.term,
        rulesetVersion: leader.ruleset?.version ?? 0,
      });
      held.push(node);
    }
    await take([source], "stop", "stopping the leader; clients wait from now on");
    await take(others, "stop", "stopping");
    await take([source], "makeData", "running pg_upgrade on a copy of the data");
    await take(others, "makeData", "fetching the upgraded data, and verifying its checksums");
    await take(others, "ready", "agreeing");
    outcome = `${source.id} knows whether the upgrade is decided, and the other nodes follow it. Run the command again`;
    await take([source], "decide", "deciding");
  } catch (error) {
    await Promise.allSettled(ask(held, "giveUp"));
    throw cliErrors.error("refused", `${messageOf(error)}\n${outcome}.`);
  } finally {
    clearInterval(attending);
  }
  betweenSteps();
  say(`The upgrade is decided. Every node changes to PostgreSQL ${major}.`);
  // They would also find it out by themselves.
  await Promise.allSettled(ask(held, "switch"));
}
