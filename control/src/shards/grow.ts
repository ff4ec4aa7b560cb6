/** quorate shard add | remove. Each step looks at what is there, so the same command finishes an interrupted one. */
import { existsSync, rmSync } from "node:fs";
import { isNumbered } from "@quorate/config/topology.ts";
import { asLocal, type Deployment, isLocal, type LocalShard, type Shard } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { joinedShards, needJoined } from "../deployment/shard-set.ts";
import { bad } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { bringUp } from "../nodes/bring-up.ts";
import { addJoined } from "../providers/local/add-joined-shard.ts";
import { checkName, nextName, writeAdded } from "../providers/local/add-shard-files.ts";
import { stopCluster, supervisorPid } from "../providers/local/down.ts";
import { openCluster, paths, shardsOf } from "../providers/local/files.ts";
import { needSupervisor } from "../providers/local/membership.ts";
import { dirOf, introduce, writeNames } from "../providers/local/shard-files.ts";
import { tellGateways } from "../providers/local/shard-gateways.ts";
import { startSupervisor } from "../providers/local/up.ts";
import { counted, say } from "../report.ts";
import { type Added, addOnMachines } from "./add-machines.ts";
import { becomeHome, type Consent, needOwnGateways } from "./first-shard.ts";
import { checkNewName, checkNoneMoves, chooseName, layoutsAt, namesOf } from "./layout.ts";
import { dismiss, enlist, untilUnused } from "./members.ts";
import { leaderOf } from "./points.ts";
import { databasesOf, Sessions } from "./sessions.ts";
import { takeTurn } from "./turn.ts";

/** Before the cluster is changed. */
function checkFirst(home: Deployment, wanted: string | undefined): void {
  needOwnGateways(home);
  if (isLocal(home)) {
    needSupervisor(home);
    checkName(home, wanted ?? nextName(home));
  } else if (wanted !== undefined) {
    checkNewName(namesOf(home), wanted);
  }
}

/** In a directory, in the way in which home's nodes were made. Returns the name. */
export const addShard = (home: LocalShard, wanted: string | undefined): Promise<string> =>
  home.file.joined === true ? addJoined(home, wanted) : addWithSharedFiles(home, wanted);

/** quorate shard add */
export async function add(home: Deployment, wanted: string | undefined, consent: Consent): Promise<Added> {
  if (home.file.shards === undefined) {
    checkFirst(home, wanted);
    await becomeHome(home, "several", consent);
  }
  const added = isLocal(home)
    ? { shard: await addShard(asLocal(home), wanted), joined: true }
    : await addOnMachines(home, wanted);
  if (added.joined && (await databasesOf((await leaderOf(home))[1])).length === 0) {
    say(`No database uses it yet: run "quorate database shard ${home.file.app.database}"`);
  }
  return added;
}

/** Without a name: one that is unfinished, or else the next. Returns the name. */
async function addWithSharedFiles(cluster: LocalShard, wanted: string | undefined): Promise<string> {
  await using sessions = new Sessions();
  let [home, members] = await takeTurn(cluster, sessions);
  const layouts = await layoutsAt(members.home);
  const unfinished = namesOf(home).filter(
    (each) =>
      existsSync(paths.adding(dirOf(home, each))) || layouts.some(({ shards }) => !shards.includes(each)),
  );
  const name = await chooseName(wanted, [...unfinished, nextName(home)], []);
  if (!namesOf(home).includes(name)) {
    checkName(home, name);
    checkNoneMoves(layouts);
    await writeAdded(home, name);
    betweenSteps();
    home = writeNames(home, [...namesOf(home), name]);
    betweenSteps();
  } else if (!unfinished.includes(name)) {
    say(`${name} is a shard already`);
    return name;
  }
  introduce(shardsOf(home));
  const added = openCluster(dirOf(home, name));
  if (supervisorPid(added.dir) === undefined) {
    say(`starting ${counted(added.file.nodes.length, "node")} in ${added.dir}`);
    await startSupervisor(added.dir, false);
  }
  await bringUp(added, (line) => say(`${name} ${line}`));
  betweenSteps();
  await tellGateways(home, name, "1");
  await enlist({ ...members, home: (await leaderOf(home))[1] }, name);
  rmSync(paths.adding(added.dir), { force: true });
  say(`${name} is a shard now`);
  return name;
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

export async function removeShard(cluster: Shard, name: string): Promise<void> {
  if (name !== namesOf(cluster)[0] && (await isBeforeFirstJoin(cluster))) {
    return say(`${name} is not a member`);
  }
  await using sessions = new Sessions();
  const [home, members] = await takeTurn(cluster, sessions);
  const joined = await needJoined(home);
  const { names } = joined;
  // Nodes that have joined have the members in their record.
  const isRecorded = home.file.joined === true;
  const isHere = isLocal(home) && namesOf(home).includes(name);
  if (isRecorded && !names.includes(name)) {
    await dropFromTopology(home, name);
    return isHere ? stopShard(home, name) : say(`${name} is not a member`);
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
  await dismiss(members, name);
  await untilUnused(members, name);
  if (isRecorded) {
    const to = { names: rest, adding: joined.adding.filter((each) => each !== name) };
    await askLeader(home, "putShards", { from: joined, to });
    betweenSteps();
  }
  const wasInTopology = isRecorded && (await dropFromTopology(home, name));
  if (isHere) {
    return stopShard(home, name);
  }
  const stop = wasInTopology ? "Stop" : "Take it out of the gateways and the shardsFile, and stop";
  say(`${name} has been removed. ${stop} its nodes`);
}

async function stopShard(home: LocalShard, name: string): Promise<void> {
  const gone = openCluster(dirOf(home, name));
  introduce(shardsOf(home).filter(({ dir }) => dir !== gone.dir));
  await tellGateways(home, name, undefined);
  betweenSteps();
  await stopCluster(gone, (line) => say(`${name}: ${line}`));
  betweenSteps();
  writeNames(
    home,
    namesOf(home).filter((each) => each !== name),
  );
  say(
    `${name} has been removed. Delete ${gone.dir} when you no longer need the restore points that include it`,
  );
}
