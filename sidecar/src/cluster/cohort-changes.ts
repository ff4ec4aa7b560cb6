/**
 * The changes of the cohort that a sidecar coordinates: it bootstraps a new cluster, and as the leader it admits new
 * nodes.
 */
import { isDeepStrictEqual } from "node:util";
import { hostPort, type Logger, messageOf } from "@quorate/common";
import type { InheritedPolicy, RecordedNode } from "@quorate/config/cluster-record.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import {
  type CohortGoal,
  type CohortNode,
  compilePolicy,
  goalOfRepair,
  memberOf,
  nextCohortStep,
  nodeId,
  type Policy,
  parseRuleset,
  type Ruleset,
  withLife,
} from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { addressProperties } from "@quorate/proto/coordination/addresses.ts";
import { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { describeStep, isAction, performStep } from "@quorate/proto/coordination/cohort-steps.ts";

const foundTimeoutMs = 120_000;

/** Opens a session that watches this node and its peers. */
export function openSession(
  own: NodeStatus,
  peers: readonly string[],
  log: Logger,
  reopenMs?: number,
): CohortSession {
  const addresses = [hostPort(own.host, own.grpcPort), ...peers];
  return new CohortSession({ addresses, log, by: own.node, reopenMs });
}

function cohortNodeOf({ id, zone, region, host, ports }: RecordedNode): CohortNode {
  return { id, zone, region, properties: addressProperties(host, ports.postgres, ports.grpc) };
}

/**
 * Takes the first node from no data, or from restored data, to the leader of ruleset 1. It continues wherever it was
 * interrupted.
 */
export async function bootstrapCluster(session: CohortSession, first: RecordedNode): Promise<void> {
  const when = (what: string, like: (status: NodeStatus) => boolean): Promise<NodeStatus> =>
    session.require(what, () => session.statuses().find(like), foundTimeoutMs);
  const { postgres, cluster } = await when(
    `this node to answer at its own address ${first.host}`,
    () => true,
  );
  if (postgres === "absent") {
    await session.client(first.id)?.bootstrap({ cluster });
  }
  const { ruleset, incarnation, state } = await when(
    "Postgres",
    (now) => now.postgres === "running" && now.consistent,
  );
  if (state !== "leader") {
    const alone = rulesetFor("majority", [withLife(cohortNodeOf(first), null, incarnation)], 1);
    const outcome = await session.changeLeader(
      {
        reason: "a new cluster",
        candidate: first.id,
        ...(ruleset === null && { bootstrap: true, newRuleset: alone }),
      },
      // Once there are rules, a recovery may begin. The caller looks for that before each further attempt.
      ruleset === null ? foundTimeoutMs : 0,
    );
    if (outcome.kind === "failed") {
      throw new Error(outcome.reason);
    }
  }
  await when("the first ruleset", (now) => now.state === "leader" && now.ruleset !== null);
}

export function rulesetOf(status: NodeStatus): Ruleset | undefined {
  const parsed = parseRuleset(status.ruleset?.text ?? "");
  return parsed.ok ? parsed.ruleset : undefined;
}

/** Returns the nodes of the record that the cohort lacks, or has with another address. It is pure. */
export function pendingMembers(nodes: readonly RecordedNode[], ruleset: Ruleset): CohortNode[] {
  return nodes
    .filter(({ observer, leaving }) => observer !== true && leaving !== true)
    .map(cohortNodeOf)
    .filter(({ id, properties }) => !isDeepStrictEqual({ ...memberOf(ruleset, id)?.properties }, properties));
}

/**
 * The policy of a restored cluster's original, once there are as many nodes again. It must let the present leader lead,
 * because otherwise the node couldn't join without an operator. It is pure.
 */
export function inheritedGoal(
  inherited: InheritedPolicy | undefined,
  { policy: present, nodes }: Pick<CohortGoal, "policy" | "nodes">,
  leader: string,
  policies: readonly Policy[],
): Pick<CohortGoal, "policy" | "options"> | undefined {
  const policy = policies.find(({ name }) => name === inherited?.name);
  if (
    inherited === undefined ||
    policy === undefined ||
    present.name !== "majority" ||
    nodes.length < inherited.nodes
  ) {
    return undefined;
  }
  const { options } = inherited;
  const compiled = compilePolicy({ policy, nodes, options, version: 1 });
  return compiled.ok && compiled.ruleset.leaders.has(nodeId(leader)) ? { policy, options } : undefined;
}

/** Takes one step towards a cohort that includes this node. Returns why the node isn't a member yet. */
export async function admitToCohort(
  session: CohortSession,
  node: CohortNode,
  policies: readonly Policy[],
  leader: string,
  inherited: InheritedPolicy | undefined,
): Promise<string> {
  const observation = session.observation();
  const status = session.status(node.id);
  const address = node.properties?.["grpc"];
  if (status === undefined) {
    return `the leader can't reach it at ${address}`;
  }
  if (hostPort(status.host, status.grpcPort) !== address) {
    return `its former machine ${status.host} still answers: switch that one off`;
  }
  const ruleset = observation.rulesets.at(-1);
  const present = ruleset === undefined ? null : goalOfRepair(ruleset, policies);
  if (present === null) {
    return `the leader doesn't know the policy ${ruleset?.name}`;
  }
  const nodes = [...present.nodes.filter(({ id }) => id !== node.id), node];
  const goal = { ...present, nodes };
  const step = nextCohortStep({ ...goal, ...inheritedGoal(inherited, goal, leader, policies) }, observation);
  if (!isAction(step)) {
    return step.reason;
  }
  const startedMs = performance.now();
  const problem = await performStep(step, {
    directory: session.directory,
    coordinator: session.id,
    changeLeader: async (_from, to, why) => `${why}: run "quorate switchover --to ${to}"`,
  }).catch(messageOf);
  if (step.kind === "changeRuleset" && problem === undefined) {
    const durationMs = Math.round(performance.now() - startedMs);
    const event = {
      row: "join",
      reason: `${node.id} has joined`,
      outcome: describeStep(step),
      node: node.id,
    };
    await session.record({ kind: "planned", ...event, ok: true, durationMs });
  }
  return problem ?? step.reason;
}
