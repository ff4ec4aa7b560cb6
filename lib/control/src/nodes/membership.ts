/**
 * quorate node add | remove | replace, quorate policy set, for every provider. They may end at any moment: the next
 * run continues, and the orchestrators finish what is half done.
 */

import { hostPort } from "@quorate/common";
import { knownPolicies, parsePolicy } from "@quorate/config/policy-text.ts";
import { cohortIds, dryRunCohortChange, type NodeId, nodeId, type Observation } from "@quorate/consensus";
import { z } from "zod";
import { type ClusterNode, type Deployment, findNode } from "../deployment/deployment.ts";
import { answers, askLeader } from "../deployment/observe.ts";
import type {
  MemberChange,
  NodeFactory,
  NodeSpec,
  NodeSupply,
  ReplacementLog,
} from "../deployment/provider.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { checkJob, recall, remember } from "../jobs/steps.ts";
import { note, say } from "../report.ts";
import { begunNode, type Seen } from "./begun-node.ts";
import {
  type ChangeOptions,
  type CohortPlan,
  reach,
  tellPlan,
  withEmptyNode,
  withSession,
} from "./cohort.ts";
import { copyAgain } from "./copy-again.ts";
import { checkNewDelay, noteNewDelay } from "./delay.ts";
import { memberGoal } from "./member-goal.ts";
import { checkShardsAreSync, standbyInText } from "./region-checks.ts";

export type MemberOptions = ChangeOptions & {
  readonly purge?: boolean;
  /** The module of the policy in force, if it is the user's own. */
  readonly policy?: string;
};

/** Of a dry run. A node that brings its own address has no ruleset to show yet. */
export type MemberPlan = CohortPlan | { readonly steps: readonly string[] };

function seenBy({ rulesets, nodes }: Observation): Seen {
  const follows = [...nodes].filter(([, { view }]) => view?.state === "follower");
  return { cohort: new Set(rulesets.flatMap(cohortIds)), followers: new Set(follows.map(([id]) => id)) };
}

const outsideCohort = (nodes: readonly ClusterNode[], observation: Observation): NodeId[] =>
  nodes.map(({ id }) => nodeId(id)).filter((id) => !seenBy(observation).cohort.has(id));

function factoryOf({ source }: NodeSupply): NodeFactory {
  if ("invite" in source) {
    throw bad("these nodes join with a token");
  }
  return source;
}

/**
 * Makes the new nodes, changes the cohort, and only then destroys the old nodes. A dry run returns the plan instead. A
 * change that the policy can't serve is refused before anything is made.
 */
export async function changeMembers(
  supply: NodeSupply,
  change: MemberChange,
  options: MemberOptions = {},
): Promise<CohortPlan | undefined> {
  const { add = [], remove = [], purge = false } = change;
  const declared = supply.declared?.();
  const text = change.policy ?? declared?.policy;
  const input = {
    remove,
    nodes: declared?.nodes,
    policy: text === undefined ? undefined : parsePolicy(text),
    known: text === undefined ? knownPolicies([options.policy ?? supply.shard().file.policy]) : [],
  };
  const goalWith = (nodes: readonly ClusterNode[]) => (observation: Observation) =>
    memberGoal({ ...input, add: nodes }, observation.rulesets.at(-1));
  await supply.check?.(change);
  const plan = await withSession(supply.shard(), async (session) => {
    const now = session.observation();
    const absent = outsideCohort(add, now).filter((id) => session.status(id) === undefined);
    return dryRunCohortChange(goalWith(add)(now), absent.reduce(withEmptyNode, now));
  });
  if (options.dryRun === true) {
    return tellPlan(plan);
  }
  if (plan.end.kind === "refused") {
    throw cliErrors.error("refused", plan.end.reason);
  }
  await supply.begin?.(change);
  const created: ClusterNode[] = [];
  for (const node of add) {
    created.push(await factoryOf(supply).create(node));
  }
  await withSession(supply.shard(), async (session) => {
    // An interrupted removal has already stopped them.
    for (const id of outsideCohort(created, session.observation())) {
      if (session.status(id)?.operatorStopped === true) {
        await session.client(id)?.control({ action: "start" });
      }
    }
    await reach(session, goalWith(created), supply.shard());
  });
  for (const node of remove) {
    checkJob(); // a runner that has taken over may have added it again
    await supply.destroy(node, purge);
  }
  return undefined;
}

async function join(
  supply: NodeSupply,
  node: ClusterNode,
  isBegun: boolean,
  options: ChangeOptions,
): Promise<CohortPlan | undefined> {
  const what = `${node.id} in zone ${node.zone}${node.observer === true ? ", an observer" : ""}`;
  if (options.dryRun !== true) {
    say(isBegun ? `continuing with ${what}` : `${what}: starting its sidecar`);
  }
  const plan = await changeMembers(supply, { add: [node] }, options);
  if (plan === undefined) {
    await factoryOf(supply).markAdded(node.id);
  }
  return plan;
}

export function addNode(
  deployment: Deployment,
  { dryRun = false, ...spec }: NodeSpec & ChangeOptions,
): Promise<MemberPlan | undefined> {
  return deployment.provider.changeNodes(deployment, async (supply) => {
    const { source } = supply;
    checkNewDelay(spec);
    if ("invite" in source) {
      return source.invite({ spec }, dryRun);
    }
    const seen = await withSession(supply.shard(), async (session) => seenBy(session.observation()));
    const { file } = supply.shard();
    // The job's earlier runner may have finished its node.
    const chosen = recall("new node", z.string());
    const begun = file.nodes.find(({ id }) => id === chosen) ?? begunNode(file, spec, seen);
    const node = begun ?? (await source.plan(spec));
    await remember("new node", node.id);
    if (!dryRun && (begun === undefined || (begun.observer === true && spec.delay !== undefined))) {
      await noteNewDelay(supply.shard(), node.id, spec.delay ?? 0);
    }
    const plan = await join(supply, node, begun !== undefined, { dryRun });
    if (begun?.adding === true && !dryRun) {
      say("this finished an interrupted command. To add another node, run the command again");
    }
    return plan;
  });
}

const isListed = (supply: NodeSupply, id: string): boolean =>
  supply.shard().file.nodes.some((node) => node.id === id);

async function remove(
  supply: NodeSupply,
  id: string,
  options: MemberOptions,
): Promise<CohortPlan | undefined> {
  const { purge = false, dryRun = false } = options;
  const clear = isListed(supply, id) ? undefined : supply.remainsOf?.(id);
  if (clear === undefined) {
    return changeMembers(supply, { remove: [findNode(supply.shard(), id)], purge }, options);
  }
  if (dryRun) {
    say(`${id} has already left; its remaining files would be removed`);
  } else {
    await clear(purge);
  }
  return undefined;
}

export function removeNode(
  deployment: Deployment,
  id: string,
  options: MemberOptions,
): Promise<CohortPlan | undefined> {
  return deployment.provider.changeNodes(deployment, async (supply) => {
    const node = isListed(supply, id) ? findNode(supply.shard(), id) : undefined;
    const isObserver = node?.observer === true;
    const plan = await remove(supply, id, options);
    const wouldGo = plan?.end.kind !== "refused";
    if (wouldGo && node?.ports.pooler !== undefined && supply.shard().file.gateways.length === 0) {
      const address = hostPort(node.host, node.ports.pooler);
      note(
        `Its gateway is removed too, so take ${address} out of connection strings. "quorate url" prints a new one.`,
      );
    }
    // The leader would go on committing for its delay.
    if (isObserver && options.dryRun !== true) {
      await noteNewDelay(supply.shard(), id, 0);
    }
    return plan;
  });
}

/** What the node was like is kept until it is back. */
async function removeAndAdd(
  supply: NodeSupply,
  log: ReplacementLog,
  id: string,
  options: ChangeOptions,
): Promise<CohortPlan | undefined> {
  const begun = log.read();
  if (begun !== undefined && begun.id !== id) {
    throw bad(
      `replacing ${begun.id} was interrupted: finish that first with "quorate node replace ${begun.id}"`,
    );
  }
  const { left, ...node } = begun ?? { ...findNode(supply.shard(), id), left: false };
  if (options.dryRun === true) {
    const plan = isListed(supply, id) ? await remove(supply, id, options) : undefined;
    note(`${id} would then be copied from the leader and join again`);
    return plan;
  }
  if (!left) {
    log.write({ ...node, left: false });
    betweenSteps();
    if (isListed(supply, id) || supply.remainsOf?.(id) !== undefined) {
      await remove(supply, id, { purge: true });
    }
    log.write({ ...node, left: true });
    betweenSteps();
  }
  await join(supply, node, left, {});
  betweenSteps();
  log.remove();
  return undefined;
}

/** For a damaged disk, say. */
export function replaceNode(
  deployment: Deployment,
  id: string,
  options: ChangeOptions,
): Promise<MemberPlan | undefined> {
  return deployment.provider.changeNodes(deployment, async (supply) => {
    const { source } = supply;
    if (!("invite" in source) && source.replacements !== undefined) {
      return removeAndAdd(supply, source.replacements, id, options);
    }
    const node = findNode(supply.shard(), id);
    if (await answers(supply.shard(), id)) {
      return copyAgain(supply.shard(), node, options);
    }
    if ("invite" in source) {
      return source.invite({ spec: {}, replaces: id }, options.dryRun === true);
    }
    throw cliErrors.error(
      "node_unreachable",
      `${id} doesn't answer, so it can't be copied again: start its machine, or move its nodes to other ones`,
    );
  });
}

export async function changePolicy(
  deployment: Deployment,
  policy: string,
  options: ChangeOptions,
): Promise<CohortPlan | undefined> {
  checkShardsAreSync(deployment, standbyInText(policy));
  return deployment.provider.changeNodes(deployment, (supply) => changeMembers(supply, { policy }, options));
}

/** An operator's choice also holds in a restored cluster, which would take its original's policy at a later join. */
export async function choosePolicy(
  deployment: Deployment,
  policy: string,
  options: ChangeOptions,
): Promise<CohortPlan | undefined> {
  const isInheriting =
    options.dryRun !== true &&
    (await askLeader(deployment, "record", {}).catch(() => undefined))?.inheritedPolicy !== undefined;
  const plan = await changePolicy(deployment, policy, options);
  if (isInheriting) {
    await askLeader(deployment, "dropInheritedPolicy", {});
  }
  return plan;
}
