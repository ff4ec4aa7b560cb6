/** Makes and removes a fleet's clusters. No client has seen a half-made one, so it is removed, never continued. */

import { randomBytes, randomInt } from "node:crypto";
import { createLogger, messageOf, poll } from "@quorate/common";
import { registerClusterName, type Seat } from "@quorate/config/host-config.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { cohortIds } from "@quorate/consensus";
import { newestSecrets } from "@quorate/control/access/spread-secret.ts";
import { momentOf } from "@quorate/control/backups/moment.ts";
import { archiveNow } from "@quorate/control/backups/restore.ts";
import type { Shard } from "@quorate/control/deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode } from "@quorate/control/deployment/observe.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import { betweenSteps } from "@quorate/control/interrupt.ts";
import { bringUp, cohortNodes } from "@quorate/control/nodes/bring-up.ts";
import { say, warn } from "@quorate/control/report.ts";
import { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { suspendCluster, wakeCluster } from "@quorate/proto/coordination/sleep.ts";
import { manage } from "@quorate/proto/management.ts";
import { titleOf } from "./batch.ts";
import { clusterIn, type Fleet, openFleet, type Seated, secretsOf } from "./fleet-file.ts";
import type { Kept } from "./kept.ts";
import { callHosts, checkUpgradeWindow, complaintsOf, type Order, order } from "./orders.ts";
import { type PlacementSpec, place } from "./placement.ts";
import type { Entry, Recipe, Register } from "./register.ts";
import { seal, stopSingleNode } from "./seal.ts";

const askTimeoutMs = 3_000;

/** Says why, if such a host is alive. */
export async function unfitHosts(fleet: Fleet, ids?: readonly string[]) {
  const { greetings, hindrances } = await callHosts(fleet, ids);
  checkUpgradeWindow(greetings);
  const full = [...greetings].flatMap(([id, { cannotWrite }]) => (cannotWrite === true ? [id] : []));
  complaintsOf(hindrances).forEach(say);
  for (const id of full) {
    say(`${id} gets no new nodes until "quorate fleet tend" has seen that it can write`);
  }
  return { away: hindrances.map(({ id }) => id), full };
}

async function inSession({ file }: Shard, work: (session: CohortSession) => Promise<unknown>): Promise<void> {
  const log = createLogger({ name: "cli", level: "silent" });
  const session = new CohortSession({ addresses: file.nodes.map(grpcAddress), log });
  try {
    await session.hear((statuses) => statuses.length > file.nodes.length / 2);
    await work(session);
  } finally {
    session.close();
  }
}

export const wake = (cluster: Shard) => inSession(cluster, (session) => wakeCluster(session));
export const suspend = (cluster: Shard) => inSession(cluster, (session) => suspendCluster(session, false));

/** An operator's request counts as use, and wakes a cluster that was faster. */
export async function whileAwake<T>(cluster: Shard, work: () => Promise<T>): Promise<T> {
  let isAsking = false;
  const timer = setInterval(async () => {
    if (!isAsking) {
      isAsking = true;
      await askLeader(cluster, "tracing", {}).catch(() => undefined); // it only reads, but needs an operator
      isAsking = false;
    }
  }, 1_000);
  return work().finally(() => clearInterval(timer));
}

type Contents = Pick<Order<"make">, "origin" | "settings" | "major">;

/** Of the nodes that answer. */
export async function runsWorkflow({ file }: Shard): Promise<boolean> {
  const asked = file.nodes.map((node) =>
    manage(grpcAddress(node), "use", {}, askTimeoutMs).catch(() => undefined),
  );
  return (await Promise.all(asked)).some((use) => use?.runsWorkflow === true);
}

/** The cluster's nodes know it: it may have been upgraded, or copied. Undefined: none with data answers. */
async function majorOf(fleet: Fleet, seated: Seated): Promise<number | undefined> {
  const asked = clusterIn(fleet, seated).file.nodes.map(async (node) => {
    const { major } = await manage(grpcAddress(node), "inPlaceState", {}, askTimeoutMs);
    return major ?? Promise.reject(new Error("it has no data"));
  });
  return Promise.any(asked).catch(() => undefined);
}

/** A cluster begins with those that follow from the fleet's secret. Only its nodes know those that were rotated. */
export async function presentSecrets(fleet: Fleet, seated: Seated) {
  const first = secretsOf(fleet, seated.cluster);
  const { app, monitor, replication } = await newestSecrets(clusterIn(fleet, seated));
  const secrets = {
    ...first,
    app: app?.value ?? first.app,
    monitor: monitor?.value ?? first.monitor,
    replication: replication?.value ?? first.replication,
  };
  return { secrets, isKnown: app !== undefined };
}

/** A node that is there stays as it is. `others`: the seats of a cluster that runs already. */
export async function makeNodeAt(
  fleet: Fleet,
  cluster: string,
  { host, slot }: Seat,
  contents: Contents,
  others: readonly Seat[] = [],
): Promise<void> {
  const repository = cluster === registerClusterName ? fleet.keeperRepository : cluster;
  const said = await order(fleet, host, "make", {
    ...contents,
    major: (await majorOf(fleet, { cluster, seats: others })) ?? contents.major,
    cluster,
    slot,
    repository,
    secrets:
      others.length === 0
        ? secretsOf(fleet, cluster)
        : (await presentSecrets(fleet, { cluster, seats: others })).secrets,
  });
  if (said !== "") {
    say(said);
  }
}

/** A host that is drained may fail at it: its slots are never used again. */
export async function removeNodeAt(
  fleet: Fleet,
  cluster: string,
  host: string,
  keepsData = false,
): Promise<void> {
  await order(fleet, host, "remove", { cluster, keepsData, isDropped: keepsData }).catch((error: unknown) => {
    if (!fleet.draining.includes(host)) {
      throw error;
    }
    say(`${host} keeps the data of ${cluster} (${messageOf(error)}): erase the host after its removal`);
  });
}

/** Returns when all nodes count. The first seat gets the data of `origin`. */
export async function found(
  fleet: Fleet,
  seated: Seated,
  { origin, ...rest }: Contents,
  policy?: string,
): Promise<void> {
  const { cluster, seats } = seated;
  let { major } = rest;
  for (const [at, seat] of seats.entries()) {
    if (at === 1 && origin !== undefined) {
      major = await poll(() => majorOf(fleet, { cluster, seats: seats.slice(0, 1) }), {
        what: `the first node of ${cluster} to answer`,
        timeoutMs: 120_000,
      });
    }
    await makeNodeAt(fleet, cluster, seat, { ...rest, major, ...(at === 0 && { origin }) });
    betweenSteps();
  }
  const open = clusterIn(fleet, seated);
  await bringUp({ file: { ...open.file, ...(policy !== undefined && { policy }) } }, () => undefined);
  // It also returns when a node is late. Then the first node alone would acknowledge commits.
  await inSession(open, (session) => {
    const allCount = () =>
      session.observation().rulesets.every((each) => cohortIds(each).length >= seats.length);
    return session.require(
      `all nodes of ${cluster} to count`,
      () => (session.observation().rulesets.length > 0 && allCount()) || undefined,
      30_000,
    );
  });
  betweenSteps();
}

/** A dropped one has no seats. `copy`: the data that a host keeps of it, instead of its backups. */
export type Original = Seated & {
  readonly recipe: Pick<Recipe, "policy">;
  /** The asked moment lies behind its drop, where its archive ends. */
  readonly hasEnded?: boolean;
  readonly copy?: { readonly host: string; readonly lsn?: string | undefined };
};

async function originOf(fleet: Fleet, original: Original, at: string | undefined) {
  const { cluster, copy } = original;
  if (copy !== undefined) {
    return { first: copy.host, origin: { kind: "kept", cluster, lsn: copy.lsn } as const };
  }
  const open = clusterIn(fleet, original);
  const exists = original.seats.length > 0;
  if (at === undefined && exists) {
    await wake(open);
    return { first: (await leaderNode(open)).id, origin: { kind: "leader", cluster } as const };
  }
  const time = at === undefined || original.hasEnded === true ? undefined : momentOf(at, Date.now());
  if (exists) {
    await wake(open).catch(() => undefined); // a broken original is a good reason for a branch
    await archiveNow(open);
  }
  return {
    origin: {
      kind: "backup",
      cluster,
      repository: cluster,
      time,
      isBranch: exists,
      cipherKey: secretsOf(fleet, cluster).cipherKey,
    } as const,
  };
}

/** In a transaction of the register. A drain may have begun since this command did. */
export async function seatsFor(register: Register, spec: PlacementSpec): Promise<Seat[]> {
  const { draining, former } = openFleet(register.fleet);
  const seats = place(register.fleet.hosts, await register.taken(), {
    ...spec,
    away: [...(spec.away ?? []), ...draining, ...former],
  });
  if (typeof seats === "string") {
    const away = spec.away?.length ? `start ${spec.away.join(", ")}, ` : "";
    throw cliErrors.error("refused", `${seats}: ${away}add a host, or drop a database`);
  }
  return seats;
}

/** A copy may have fewer nodes, or other zones. */
function inheritedPolicy(fleet: Fleet, copy: Entry, policy: string | undefined): string | undefined {
  try {
    if (policy !== undefined) {
      rulesetFor(policy, cohortNodes(clusterIn(fleet, copy).file), 1);
    }
    return policy;
  } catch (error) {
    warn(`WARNING: ${titleOf(copy)} gets the policy majority, because its original's ${messageOf(error)}.`);
    return undefined;
  }
}

export async function makeCluster(
  register: Register,
  wanted: Pick<Entry, "name" | "recipe" | "digest"> & Partial<Pick<Entry, "limits">>,
  original?: Original,
): Promise<Entry> {
  const { recipe } = wanted;
  const { fleet } = register;
  const major = recipe.major ?? fleet.major;
  for (const [name, value] of Object.entries(recipe.settings)) {
    await (await import("@quorate/control/providers/machines/init.ts")).checkSetting(name, value, major);
  }
  const { away, full } = await unfitHosts(fleet);
  const source = original && (await originOf(fleet, original, recipe.at));
  const spec = {
    nodes: recipe.nodes,
    first: source?.first,
    away: [...away, ...full],
    spin: randomInt(recipe.nodes),
  };
  const cluster = `c${randomBytes(8).toString("hex")}`;
  await register.hold(cluster);
  const entry = await register.write<Entry>(async () => ({
    cluster,
    stage: "making",
    limits: {},
    ...wanted,
    seats: await seatsFor(register, spec),
  }));
  const policy = inheritedPolicy(fleet, entry, original?.recipe.policy);
  try {
    await found(
      fleet,
      entry,
      {
        settings: recipe.settings,
        origin: source?.origin,
        major: original === undefined ? major : recipe.major,
      },
      policy,
    );
    // Not earlier: the first node would be suspended while the others copy it.
    if (recipe.idleSeconds > 0) {
      await askLeader(clusterIn(fleet, entry), "putSleep", { afterSeconds: recipe.idleSeconds });
    }
  } catch (error) {
    await removeCluster(register, entry).catch(() => undefined); // the next command about this name does it
    throw error;
  }
  return register.write<Entry>(() => ({
    ...entry,
    stage: "ready",
    recipe: { ...recipe, ...(policy !== undefined && { policy }) },
  }));
}

/** Whoever finishes a drop does this first. Undefined: no client has ever had the cluster. */
async function sealIfUsed(register: Register, entry: Entry): Promise<Kept | undefined> {
  const dropped = await register.droppedCluster(entry.cluster);
  if (dropped === undefined) {
    return undefined;
  }
  const kept = await seal(register.fleet, entry, dropped.kept);
  await register.putKept(entry.cluster, kept);
  await stopSingleNode(register.fleet, entry);
  return kept;
}

/** First it leaves the map. Its seats are free only when every host has removed its node, or has been given up. */
export async function removeCluster(register: Register, { cluster }: Entry): Promise<void> {
  const { fleet } = register;
  const entry = await register.hold(cluster);
  if (entry === undefined) {
    return;
  }
  await register.write(() => ({ ...entry, stage: "dropping" }));
  const kept = await sealIfUsed(register, entry);
  const hosts = entry.seats.map(({ host }) => host);
  const { away } = await unfitHosts(fleet, hosts);
  // The leader holds transactions, and goes last. Otherwise another node could take over, and commit.
  const last = kept?.hosts[0];
  for (const group of [hosts.filter((host) => host !== last), hosts.filter((host) => host === last)]) {
    const removals = group
      .filter((host) => !away.includes(host))
      .map((host) => removeNodeAt(fleet, cluster, host, kept?.hosts.includes(host)));
    await Promise.allSettled(removals);
    await Promise.all(removals);
  }
  const awaited = away.find((host) => !fleet.draining.includes(host));
  if (awaited !== undefined) {
    throw cliErrors.error(
      "node_unreachable",
      `no client reaches ${titleOf(entry)} now, but its host ${awaited} doesn't answer: start that and run the command again, or run "quorate fleet remove ${awaited}"`,
    );
  }
  betweenSteps();
  await register.forget(entry);
}

/** Only if the command that made or dropped it is gone. */
export async function removeUnfinished(register: Register, { cluster }: Entry): Promise<void> {
  const entry = await register.holdIfFree(cluster);
  if (entry !== undefined && entry.stage !== "ready") {
    await removeCluster(register, entry);
    say(`removed what an interrupted command had left of ${titleOf(entry)}`);
  }
}
