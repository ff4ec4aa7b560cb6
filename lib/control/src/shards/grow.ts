/** quorate shard add | remove. Each step looks at what is there, so the same command finishes an interrupted one. */

import { isNumbered } from "@quorate/config/topology.ts";
import { z } from "zod";
import { type Deployment, filesOf, processesOf, type Shard } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import type { ShardFactory } from "../deployment/provider.ts";
import { joinedShards, needJoined } from "../deployment/shard-set.ts";
import { bad } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { isResumed, recall, remember } from "../jobs/steps.ts";
import { needSyncInForce } from "../nodes/region-checks.ts";
import { noShards } from "../operations/capabilities.ts";
import { say, showSteps } from "../report.ts";
import { type Added, addOnMachines, addRestored } from "./add-machines.ts";
import { becomeHome, type Consent, needOwnGateways, planHome } from "./first-shard.ts";
import { joinListed } from "./join.ts";
import { checkNewName, namesOf } from "./layout.ts";
import { dismiss, untilUnused } from "./members.ts";
import { keepMomentsRestorable, leaderOf } from "./points.ts";
import { databasesOf, Sessions } from "./sessions.ts";
import { takeTurn } from "./turn.ts";

function checkName(home: Deployment, factory: ShardFactory | undefined, wanted: string | undefined): void {
  if (factory !== undefined) {
    factory.checkName(wanted);
  } else if (wanted !== undefined) {
    checkNewName(namesOf(home), wanted);
  }
}

/** Before the cluster is changed. */
function checkFirst(home: Deployment, factory: ShardFactory | undefined, wanted: string | undefined): void {
  needOwnGateways(home);
  processesOf(home).needSupervisor();
  checkName(home, factory, wanted);
}

/** quorate shard add --dry-run */
export async function planAdd(home: Deployment, wanted: string | undefined): Promise<{ steps: string[] }> {
  const factory = await home.provider.shardFactory?.(home);
  const isFirst = home.file.shards === undefined;
  if (isFirst) {
    checkFirst(home, factory, wanted);
  } else if (wanted !== undefined && !namesOf(home).includes(wanted)) {
    checkName(home, factory, wanted);
  }
  const shard = wanted ?? "the shard";
  return showSteps([
    ...(isFirst ? await planHome(home, "several") : []),
    factory === undefined ? `print a token for each machine of ${shard}` : `start the nodes of ${shard}`,
    `give ${shard} the roles, and the definitions of each sharded database; no key moves to it`,
  ]);
}

/** quorate shard add */
export async function add(home: Deployment, wanted: string | undefined, consent: Consent): Promise<Added> {
  const { restore, topology } = await askLeader(home, "record", {});
  if (restore !== undefined && topology !== undefined) {
    await remember("restored shards", restore.shards);
    return addRestored(home, restore, topology, wanted);
  }
  // The record forgets the restore before its last step, which gives all shards the same passwords.
  const restored = recall("restored shards", z.array(z.string()));
  if (restored !== undefined) {
    await joinListed(home, restored);
    return { shard: wanted ?? restored[0] ?? "", joined: true };
  }
  await needSyncInForce(home);
  const factory = await home.provider.shardFactory?.(home);
  if (home.file.shards === undefined) {
    checkFirst(home, factory, wanted);
    await becomeHome(home, "several", consent);
  }
  const added =
    factory === undefined
      ? await addOnMachines(home, wanted)
      : { shard: await factory.add(wanted), joined: true };
  if (added.joined && (await databasesOf((await leaderOf(home))[1])).length === 0) {
    say(`No database uses it yet: run "quorate database shard ${home.file.app.database}"`);
  }
  return added;
}

/** Restored shards have rows before they join. */
const isBeforeFirstJoin = async (home: Shard): Promise<boolean> =>
  (await joinedShards(home)) === undefined && (await databasesOf((await leaderOf(home))[1])).length === 0;

/** False: the record doesn't list it. */
async function dropFromTopology(home: Shard, name: string): Promise<boolean> {
  const { topology } = await askLeader(home, "record", {});
  const isListed = topology?.shards.some((each) => each.name === name) === true;
  if (isListed) {
    await askLeader(home, "dropShard", { name });
  }
  return isListed;
}

export async function removeShard(cluster: Deployment, name: string): Promise<void> {
  if ((await askLeader(cluster, "record", {})).restore?.shards.includes(name) === true) {
    await askLeader(cluster, "dropShard", { name });
    return say(
      `The restore still needs ${name}. Stop its machines, and run "quorate shard add" for new tokens`,
    );
  }
  if (cluster.file.shards === undefined) {
    const hadTokens = name !== cluster.file.cluster && (await dropFromTopology(cluster, name));
    if (!hadTokens && !isResumed()) {
      throw noShards();
    }
    return say(`${name} has been removed`);
  }
  if (name !== namesOf(cluster)[0] && (await isBeforeFirstJoin(cluster))) {
    return say(`${name} is not a member`);
  }
  await using sessions = new Sessions();
  const [home, members] = await takeTurn(cluster, sessions);
  const joined = await needJoined(home);
  const { names } = joined;
  const isRecorded = !filesOf(home).listsMembers;
  const factory = namesOf(home).includes(name) ? await home.provider.shardFactory?.(home) : undefined;
  if (isRecorded && !names.includes(name)) {
    await dropFromTopology(home, name);
    return factory?.stop(name) ?? say(`${name} is not a member`);
  }
  const rest = names.filter((each) => each !== name);
  const problem =
    (!names.includes(name) && `there is no shard "${name}": the shards are ${names.join(", ")}`) ||
    (name === names[0] && `${name} is home, which can't be removed: choose another shard`) ||
    (rest.length < 2 &&
      isNumbered(home.file.cluster) &&
      "a cluster keeps at least two shards: add another one first");
  if (problem !== false) {
    throw bad(problem);
  }
  await keepMomentsRestorable(home);
  await dismiss(members, name);
  await untilUnused(members, name);
  if (isRecorded) {
    const to = { names: rest, adding: joined.adding.filter((each) => each !== name) };
    await askLeader(home, "putShards", { from: joined, to });
    betweenSteps();
  }
  const wasInTopology = isRecorded && (await dropFromTopology(home, name));
  if (factory !== undefined) {
    return factory.stop(name);
  }
  const stop = wasInTopology ? "Stop" : "Take it out of the gateways and the shardsFile, and stop";
  say(`${name} has been removed. ${stop} its nodes`);
}
