/**
 * quorate node add | remove | replace, quorate policy set: for a cluster whose nodes have joined. The cluster's record
 * says which nodes there are, and the ruleset says under which policy. The leader brings new nodes into the cohort.
 */

import { existsSync } from "node:fs";
import { poll } from "@quorate/common";
import {
  builtInPolicies,
  type CohortGoal,
  defaultDetectorOptions,
  goalOfRepair,
  type NodeId,
  type Observation,
  whyNotStopped,
} from "@quorate/consensus";
import { knownPolicies, parsePolicy } from "@quorate/orchestrator/policy-text.ts";
import { connectSidecar } from "@quorate/proto";
import { manage, type RequestOf } from "@quorate/proto/management.ts";
import {
  askLeader,
  describeAll,
  grpcAddress,
  leaderNode,
  takeLivePicture,
} from "../../deployment/observe.ts";
import { cliErrors } from "../../error-codes.ts";
import {
  type ChangeOptions,
  type CohortPlan,
  clearAway,
  reachOrPlan,
  withSession,
} from "../../nodes/cohort.ts";
import { leave as stepDown } from "../../nodes/rolling.ts";
import { addToResult, say } from "../../report.ts";
import { whyKeepAside } from "../../status/advice.ts";
import {
  type ClusterNode,
  findNode,
  type OpenCluster,
  openCluster,
  paths,
  writeClusterFile,
} from "../local/files.ts";
import { needSupervisor, planNode, removeNodeFiles, setPolicy } from "../local/membership.ts";
import { joinLocally } from "./local.ts";
import { bad, formatAddress, nodeSpecOf, portsFrom } from "./places.ts";

export type MemberOptions = ChangeOptions & { readonly purge?: boolean; readonly policy?: string };

const commitTimeoutMs = 10_000;

/** Everything as it is at that moment. Other nodes may join while a command runs. */
function present({ rulesets }: Observation, policy: string): CohortGoal {
  const ruleset = rulesets.at(-1);
  if (ruleset === undefined) {
    throw cliErrors.error("no_leader", 'no node tells its ruleset: see "quorate status"');
  }
  const goal = goalOfRepair(ruleset, knownPolicies([policy]));
  if (goal === null) {
    throw bad(`the cluster's policy ${ruleset.name} is your own module: name it with --policy`);
  }
  return goal;
}

async function invite(cluster: OpenCluster, request: RequestOf<"invite">, { dryRun }: ChangeOptions) {
  const leader = await leaderNode(cluster);
  if (dryRun === true) {
    const steps = [
      "make a token for the new machine",
      "when that has joined: copy the data, then change the ruleset",
    ];
    say(`${steps.map((step, at) => `${at + 1}. ${step}`).join("\n")}\nNothing has been changed.`);
    return { steps };
  }
  const token = await manage(grpcAddress(leader), "invite", request);
  say("Within an hour, run this on the new machine (with --systemd if it has the package):");
  say(`  quorate node join ${formatAddress(leader)} --token ${token}`);
  say(`For a container, set QUORATE_JOIN=${formatAddress(leader)} and QUORATE_TOKEN to this token.`);
  addToResult({ address: formatAddress(leader), token });
}

export async function addNode(cluster: OpenCluster, options: MemberOptions) {
  const wish = nodeSpecOf(options);
  if (cluster.remote === true || options.dryRun === true) {
    return invite(cluster, { wish }, options);
  }
  const { dir, file } = cluster;
  needSupervisor(cluster);
  if (file.nodes.every(({ id }) => existsSync(paths.sidecarConfig(dir, id)))) {
    const { formerIds } = await askLeader(cluster, "record", {});
    const ports = portsFrom(Math.max(...file.nodes.map((node) => node.ports.pooler ?? 0)) + 10);
    writeClusterFile(dir, {
      ...file,
      nodes: [...file.nodes, { ...planNode(cluster, wish, formerIds), ports }],
    });
  }
  await joinLocally(openCluster(dir));
  say("It has copied the data, and streams.");
}

/** Out of the cohort, and stopped if it can be reached. A dry run returns the plan instead. */
function leave(cluster: OpenCluster, id: NodeId, options: MemberOptions): Promise<CohortPlan | undefined> {
  const goal = (observation: Observation): CohortGoal => {
    const now = present(observation, options.policy ?? cluster.file.policy);
    return { ...now, nodes: now.nodes.filter((node) => node.id !== id), leaving: [id] };
  };
  return reachOrPlan(cluster, goal, options, () => askLeader(cluster, "markNode", { id, as: "leaving" }));
}

async function control(address: string, action: "stop" | "start" | "clear"): Promise<void> {
  const client = connectSidecar(address);
  const reply = await client.control({ action }).finally(() => client.close());
  if (!reply.ok) {
    throw cliErrors.error("refused", reply.refusal.message);
  }
}

async function answers(cluster: OpenCluster, id: string): Promise<boolean> {
  return (await takeLivePicture(cluster)).nodes.some((node) => node.id === id && node.problem === null);
}

export async function removeNode(cluster: OpenCluster, name: string, options: MemberOptions) {
  const node = findNode(cluster, name);
  const { id, host } = node;
  const purge = options.purge === true;
  if (cluster.remote !== true) {
    needSupervisor(cluster);
  } else if (purge && !(await answers(cluster, id))) {
    throw cliErrors.error(
      "node_unreachable",
      `${id} doesn't answer, so its data can't be removed: leave out --purge`,
    );
  }
  const plan = await leave(cluster, id, options);
  if (plan !== undefined) {
    return plan;
  }
  if (purge && cluster.remote === true) {
    await manage(grpcAddress(node), "putAside", {});
    await control(grpcAddress(node), "clear");
  }
  const { revokedCertificates } = await askLeader(cluster, "markNode", { id, as: "gone" });
  if (cluster.remote !== true) {
    await clearAway(removeNodeFiles(cluster, id), id, purge);
    return undefined;
  }
  say(`${id} is no longer part of the cluster${purge ? "; its data is removed" : ""}.`);
  say(`On ${host}, stop its service and remove its directory: that still has the cluster's secrets.`);
  say(
    revokedCertificates?.some((each) => each.name === id) === true
      ? 'Its certificates are revoked. If its disk may get into other hands, also run "quorate certs rotate".'
      : `Its certificates still work, because the leader has an older release. After the upgrade, run "quorate certs revoke ${id}".`,
  );
}

/** The data goes only after a commit without this node: another operator may have stopped a second one meanwhile. */
async function emptyNode(cluster: OpenCluster, node: ClusterNode): Promise<void> {
  const { id } = node;
  const address = grpcAddress(node);
  const hasData = (await takeLivePicture(cluster)).nodes.some(
    (each) => each.id === id && each.incarnation !== null,
  );
  if (hasData) {
    await control(address, "stop");
  }
  const commit = async () =>
    manage(grpcAddress(await leaderNode(cluster)), "markNode", { id, as: "staying" }, commitTimeoutMs);
  const limits = { what: "a commit", timeoutMs: commitTimeoutMs, intervalMs: 250 };
  await poll(() => commit().catch(() => false), limits).catch(async () => {
    await control(address, "start");
    throw cliErrors.error("refused", `the cluster can't commit without ${id}, so it starts again as it was`);
  });
  if (hasData) {
    await manage(address, "putAside", {});
  }
  await control(address, "start");
}

/** A node that answers is copied again. For one that doesn't, another machine may come. */
export async function replaceNode(cluster: OpenCluster, name: string, options: MemberOptions) {
  const node = findNode(cluster, name);
  const { id } = node;
  if (!(await answers(cluster, id))) {
    say(
      `${id} doesn't answer. An empty machine can take its place, at any address. Keep the old one switched off.`,
    );
    return invite(cluster, { wish: {}, replaces: id }, options);
  }
  // It stays in the cohort, so no commit has fewer copies meanwhile. The orchestrators repair it like a lost disk.
  await withSession(cluster, async (session) => {
    const stuck = whyKeepAside(await takeLivePicture(cluster)) === null ? null : "it can't commit";
    const why = stuck ?? whyNotStopped(session.observation(), id, defaultDetectorOptions.silentMs);
    if (why !== null) {
      throw cliErrors.error(
        "refused",
        `the cluster can't do without the data of ${id} now (${why}). Nothing was changed`,
      );
    }
    if (options.dryRun !== true) {
      await stepDown(session, id);
    }
  });
  if (options.dryRun === true) {
    const steps = [`stop ${id}, put its data aside, and copy it again`];
    say(`1. ${steps[0]}\nNothing has been changed.`);
    return { steps };
  }
  await emptyNode(cluster, node);
  say(`${id} is copied again. That continues without this command; "quorate status" shows the progress`);
  const isBack = async (): Promise<boolean> => {
    const { nodes, ruleset } = await takeLivePicture(cluster);
    return (
      nodes.some((each) => each.id === id && each.streaming && each.counts) &&
      (node.observer ?? ruleset?.cohort.includes(id)) === true
    );
  };
  await poll(isBack, { what: `${id} to stream`, timeoutMs: 86_400_000, intervalMs: 1_000 });
  say(`${id} is back. "quorate node clear ${id}" removes its old data`);
}

export async function changePolicy(cluster: OpenCluster, text: string, options: ChangeOptions) {
  const { policy, options: given } = parsePolicy(text);
  const described = builtInPolicies.includes(policy) ? [] : await describeAll(cluster);
  const unaware = described.find(({ policies }) => !policies.includes(policy.name));
  if (unaware !== undefined) {
    throw bad(
      `${unaware.node} doesn't know the policy ${policy.name}: add its module to orchestrator.policies in each sidecar.json, and restart the services`,
    );
  }
  const goal = ({ rulesets }: Observation): CohortGoal => {
    const nodes = rulesets.at(-1)?.intent?.nodes ?? rulesets.at(-1)?.cohort ?? [];
    return { policy, options: given as CohortGoal["options"], nodes, observers: [], leaving: [] };
  };
  return reachOrPlan(cluster, goal, options, () => cluster.remote ?? setPolicy(cluster, text));
}
