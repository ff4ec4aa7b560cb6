/**
 * Gateways and shards work together only with one version of the SQL, so they all change it in one pause. Followers and
 * sidecars go first. Then the next gateways take the clients, and all shards switch over to an upgraded follower.
 * Nobody ends the pause: a gateway holds its clients exactly as long as a shard has another version than its own.
 */
import { poll, runningRelease } from "@quorate/common";
import { compareReleases, sqlVersion } from "@quorate/common/upgrade-window.ts";
import { holdsClientsKey } from "@quorate/config/jobs.ts";
import { type NodeId, noLsn, successors } from "@quorate/consensus";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { askLeader } from "@quorate/proto/coordination/hand-over.ts";
import { type Description, manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import { adviceFor } from "../deployment/advice.ts";
import { type Deployment, findNode, type Shard } from "../deployment/deployment.ts";
import { onEachShard } from "../deployment/each-shard.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { coveredShards, describeTimeoutMs } from "../deployment/shard-set.ts";
import { isForAllShards, type Target } from "../deployment/target.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { commitStep, decided, isResumed, recall, remember } from "../jobs/steps.ts";
import { handOver } from "../leader/change-leader.ts";
import { waitForSlots, warnBeforeRestarts } from "../leader/lacking-slots.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { withSession } from "../nodes/cohort.ts";
import { restartNode, startAgain, whole } from "../nodes/rolling.ts";
import { say } from "../report.ts";
import { isStreaming } from "../status/cluster-status.ts";
import { callSuccessors, placeOf, type Succession, successions } from "./gateway-turn.ts";
import {
  aboutUpdates,
  awaitRestarts,
  plan,
  prepareOwnMachine,
  restartSidecar,
  tellOfUpdates,
  upgrade,
  upgradeInTurn,
} from "./upgrade.ts";

const patienceMs = 120_000;
/** Only a session that bypasses the gateways can hold up a switchover now. It would end with the switchover anyway. */
const handOverSeconds = 2;
const gatewayStartMs = 10_000;
/** The statuses of a session follow a change within this time. */
const newsMs = 2_000;

type Member = { readonly shard: Shard; readonly session: CohortSession };

const refuse = (message: string): Error => cliErrors.error("refused", message);
const describe = (shard: Shard, id: NodeId): Promise<Description | undefined> =>
  manage(grpcAddress(findNode(shard, id)), "describe", {}, describeTimeoutMs).catch(() => undefined);
const isUpgraded = async (shard: Shard, id: NodeId): Promise<boolean> =>
  (await describe(shard, id))?.versions.sql === sqlVersion;

async function describeLeader({ shard, session }: Member): Promise<Description | undefined> {
  const leader = leaderAmong(session.statuses());
  return leader && describe(shard, leader.node);
}

/** A shard that fails doesn't keep the others from finishing. */
async function onAll(members: readonly Member[], work: (member: Member) => Promise<void>): Promise<void> {
  const working = members.map(work);
  await Promise.allSettled(working);
  await Promise.all(working);
}

function withMembers<T>(shards: readonly Shard[], use: (members: Member[]) => Promise<T>): Promise<T> {
  const [shard, ...others] = shards;
  return shard === undefined
    ? use([])
    : withSession(shard, (session) => withMembers(others, (rest) => use([{ shard, session }, ...rest])));
}

/** Whether the cluster has shards, and one of its nodes runs another version of the SQL than this release has. */
async function needsPause(cluster: Deployment): Promise<boolean> {
  const described = await withMembers(await coveredShards(cluster), (members) =>
    Promise.all(members.flatMap(({ shard }) => shard.file.nodes.map(({ id }) => describe(shard, id)))),
  );
  const all = described.filter((each) => each !== undefined);
  if (cluster.file.shards === undefined && all.every(({ record }) => record.shards === undefined)) {
    return false;
  }
  const other = all.find(({ versions }) => compareReleases(versions.installed, runningRelease) !== 0);
  if (other !== undefined) {
    throw refuse(
      `${other.node} has Quorate ${other.versions.installed}: first install ${runningRelease} on every machine. A cluster with shards can't go back to an earlier release`,
    );
  }
  return all.some(({ versions }) => (versions.sql ?? sqlVersion) !== sqlVersion);
}

/** An earlier runner of this job has done all that comes before the pause. */
const isPrepared = (): boolean => recall(holdsClientsKey, z.boolean()) !== undefined;

/** Then some clients wait, so nothing may hold up the rest. A failover to an upgraded follower can cause that. */
const hasUpgradedLeader = async (members: readonly Member[]): Promise<boolean> =>
  (await Promise.all(members.map(describeLeader))).some((each) => each?.versions.sql === sqlVersion);

const lacksSuccessor = ({ successor }: Succession): boolean => successor === undefined;

/** A node starts the successor of its own gateway. */
async function checkStandaloneGateways(home: Deployment, shards: readonly Shard[]): Promise<void> {
  const nodes = shards.flatMap(({ file }) => file.nodes.map(({ id }): string => id));
  const left = (await successions(home)).filter(
    (each) => lacksSuccessor(each) && !nodes.includes(placeOf(each.gateway)),
  );
  if (left.length > 0) {
    const advice = adviceFor(home).replaceGateway;
    throw refuse(
      `the gateway ${left.map(({ gateway }) => gateway.name).join(", ")} couldn't use the upgraded shards: ${advice}. Nothing was changed`,
    );
  }
}

async function upgradeFollowers(members: readonly Member[]): Promise<void> {
  const check = async (): Promise<void> => {
    if (await hasUpgradedLeader(members)) {
      throw refuse("an upgraded node leads");
    }
  };
  await check();
  // No shard is changed unless all can be.
  const plans = await Promise.all(
    members.map(async ({ shard, session }) => {
      await awaitRestarts(session);
      return { shard, session, steps: await plan(session, shard, undefined) };
    }),
  );
  for (const { shard, session, steps } of plans) {
    const leader = leaderAmong(session.statuses())?.node;
    await warnBeforeRestarts(
      session,
      steps.map(({ node }) => node.id),
    );
    const followers = steps.filter(({ node }) => node.id !== leader);
    await upgradeInTurn(session, shard, followers, { takesOver: false, check });
  }
}

/** Their PostgreSQL goes on, and gets the new programs at its next start. A node that is down gets all at its own. */
async function upgradeSidecars(members: readonly Member[]): Promise<void> {
  const ofShard = async ({ shard, session }: Member): Promise<void> => {
    for (const node of shard.file.nodes) {
      const before = await describe(shard, node.id);
      if (before !== undefined) {
        await restartSidecar(session, shard, { node, before }, false);
        await manage(grpcAddress(node), "usePostgres", { dryRun: false });
        betweenSteps();
      }
    }
  };
  // Home's leader stores the job, so nothing else can be done while its sidecar restarts.
  await onAll(members.slice(1), ofShard);
  await onAll(members.slice(0, 1), ofShard);
}

/** Undefined: no follower that runs the new release can lead. */
async function successorIn({ shard, session }: Member): Promise<NodeId | undefined> {
  const leader = leaderAmong(session.statuses());
  const flushed = new Map(session.statuses().map(({ node, flushedLsn }) => [node, flushedLsn ?? noLsn]));
  for (const id of successors(session.observation(), leader?.node, flushed)) {
    const status = session.status(id);
    if (status !== undefined && isStreaming(status, leader) && (await isUpgraded(shard, id))) {
      return id;
    }
  }
  return undefined;
}

/** Does what would make the pause longer, and waits until no prepared transaction is left behind. */
async function getReady(member: Member): Promise<void> {
  const { shard, session } = member;
  await whole(session, "an upgrade needs a complete cluster");
  const [leader, to] = [leaderAmong(session.statuses()), await successorIn(member)];
  await (leader && to && waitForSlots(session, leader, to));
  await (leader && askLeader(leader, true));
  let seen = "";
  const isReady = async (): Promise<boolean> => {
    const { updates, hasDoubts, warnings = [] } = (await describeLeader(member)) ?? {};
    seen = hasDoubts ? 'a transaction is in doubt, see "quorate status"' : warnings.join("; ");
    return updates === "done" && !hasDoubts && !(leader && (await askLeader(leader, false)))?.checkpointing;
  };
  const what = `${shard.file.cluster} to be ready for the switchover`;
  await poll(isReady, { what, timeoutMs: patienceMs, intervalMs: 200, seen: () => seen });
}

/** If it isn't `strict`, a gateway without a successor is left behind when the time is over. */
async function awaitSuccessors(home: Shard, strict: boolean): Promise<Succession[]> {
  let all: Succession[] = [];
  const areThere = async (): Promise<boolean> => {
    all = await successions(home);
    return !all.some(lacksSuccessor);
  };
  await poll(areThere, {
    what: "a successor of each gateway",
    timeoutMs: strict ? patienceMs : gatewayStartMs,
    intervalMs: 200,
    seen: () => `none for ${all.filter(lacksSuccessor).map(({ gateway }) => gateway.name)}`,
  }).catch((error: unknown) => (strict ? Promise.reject(error) : undefined));
  return all;
}

/** Returns when its leader runs the new release. A leader that can't hand over restarts, which has the same effect. */
async function switchOver(member: Member): Promise<void> {
  const { shard, session } = member;
  const isDone = async (): Promise<boolean> => {
    const leader = leaderAmong(session.statuses());
    const version = leader && (await describe(shard, leader.node))?.versions.sql;
    if (leader === undefined || typeof version !== "string" || version === sqlVersion) {
      return version === sqlVersion;
    }
    const to = await successorIn(member);
    const problem = to && (await handOver(session, leader, to, { wait: handOverSeconds }));
    if (to === undefined || problem !== undefined) {
      say(
        `restarting ${leader.node}${problem === undefined ? "" : `, because it can't hand over: ${problem}`}`,
      );
      await startAgain(session, leader.node, leader.pid ?? undefined);
    }
    await session.waitFor(() => leaderAmong(session.statuses())?.term !== leader.term || undefined, newsMs);
    return false;
  };
  const what = `a leader of ${shard.file.cluster} with the new release`;
  await poll(isDone, { what, timeoutMs: patienceMs, intervalMs: 20 });
}

/** A former leader has usually restarted by itself. */
async function restartTheRest({ shard, session }: Member): Promise<void> {
  for (const { id } of shard.file.nodes) {
    await whole(session, "an upgrade needs a complete cluster");
    const pid = session.status(id)?.pid;
    const version = await poll(async () => (await describe(shard, id))?.versions.sql, {
      what: `${id} to answer`,
      timeoutMs: patienceMs,
    });
    if (version !== sqlVersion) {
      await commitStep(`an upgrade of ${id}`);
      await restartNode(session, id, pid);
    }
  }
  await tellOfUpdates(session, shard);
}

/** Does all that comes before the pause, and returns the gateways that have to be replaced. */
async function prepare(home: Shard, members: readonly Member[]): Promise<Succession[]> {
  try {
    await upgradeFollowers(members);
    await upgradeSidecars(members);
    await onAll(members, getReady);
    return await awaitSuccessors(home, true);
  } catch (error) {
    if (!(await hasUpgradedLeader(members))) {
      throw error;
    }
    await upgradeSidecars(members);
    return awaitSuccessors(home, false);
  }
}

async function upgradeTogether(home: Shard, members: readonly Member[]): Promise<void> {
  const gateways = await (isPrepared() ? successions(home) : prepare(home, members));
  await commitStep("the switchover of all shards");
  await remember(holdsClientsKey, true);
  // The job isn't checked in the pause, because cancelling it there would leave the clients waiting. A second runner loses
  // no commit, but it may cause one more leader change.
  say("the gateways hold the clients of sharded databases, and all shards switch over");
  await callSuccessors(home, gateways);
  await onAll(members, switchOver);
  await remember(holdsClientsKey, false);
  betweenSteps();
  for (const member of members) {
    await restartTheRest(member);
  }
}

/** With `binDir`, only PostgreSQL changes, which needs no pause. */
export async function upgradeCluster(
  cluster: Deployment,
  target: Target,
  { binDir, dryRun = false }: { readonly binDir?: string; readonly dryRun?: boolean },
) {
  const eachAlone = (isDry: boolean) =>
    onEachShard(cluster, target, { dryRun: isDry }, (shard, options) => upgrade(shard, binDir, options));
  const pauses = binDir === undefined && (await decided("a pause", z.boolean(), () => needsPause(cluster)));
  if (!pauses && !dryRun) {
    if (cluster.file.shards !== undefined) {
      // A gateway that has missed the pause can't use the shards until its successor is called.
      await callSuccessors(cluster, await successions(cluster));
    }
    return eachAlone(false);
  }
  if (!pauses) {
    const steps = await eachAlone(true);
    say(`${aboutUpdates}\nOne node after the other; the leader hands over first. Nothing has been changed.`);
    return steps;
  }
  if (cluster.file.shards !== undefined && !isForAllShards(cluster, target)) {
    throw refuse("all shards change their release together: leave out --shard");
  }
  const shards = await coveredShards(cluster);
  if (dryRun) {
    const steps = await eachAlone(true);
    await checkStandaloneGateways(cluster, shards);
    say(
      "The followers go first. Then the gateways hold the clients of sharded databases while all shards switch over. Nothing has been changed.",
    );
    return steps;
  }
  if (!isPrepared()) {
    await prepareOwnMachine(cluster);
  }
  await withMembers(shards, async (members) => {
    if (!isResumed() && !(await hasUpgradedLeader(members))) {
      await checkStandaloneGateways(cluster, shards);
    }
    await upgradeTogether(cluster, members);
  });
  return undefined;
}
