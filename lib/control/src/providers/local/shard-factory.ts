/** Makes and stops the shards of a local cluster. Each step looks at what is there, so it can be repeated. */

import { existsSync, rmSync } from "node:fs";
import { shareLogins } from "../../access/spread-logins.ts";
import type { Deployment, LocalShard } from "../../deployment/deployment.ts";
import type { ShardFactory } from "../../deployment/provider.ts";
import { shareBundles } from "../../extensions/rollout.ts";
import { betweenSteps } from "../../interrupt.ts";
import { bringUp } from "../../nodes/bring-up.ts";
import { counted, say } from "../../report.ts";
import { checkLoginTriggers, checkNoneMoves, chooseName, layoutsAt, namesOf } from "../../shards/layout.ts";
import { enlist } from "../../shards/members.ts";
import { finishNewMember, isNewMember, rememberNewMember } from "../../shards/new-member.ts";
import { leaderOf } from "../../shards/points.ts";
import { Sessions } from "../../shards/sessions.ts";
import { takeTurn } from "../../shards/turn.ts";
import { addJoined } from "./add-joined-shard.ts";
import { checkName, nextName, writeAdded } from "./add-shard-files.ts";
import { stopCluster, supervisorPid } from "./down.ts";
import { openCluster, paths, shardsOf } from "./files.ts";
import { dirOf, introduce, writeNames } from "./shard-files.ts";
import { serveShardsLocally, tellGateways } from "./shard-gateways.ts";
import { startSupervisor } from "./start-supervisor.ts";

type Home = Deployment & LocalShard;

/** Without a name: one that is unfinished, or else the next. Returns the name. */
async function addWithSharedFiles(cluster: Home, wanted: string | undefined): Promise<string> {
  await using sessions = new Sessions();
  const [current, members] = await takeTurn(cluster, sessions);
  let home: LocalShard = current;
  const layouts = await layoutsAt(members.home);
  const unfinished = namesOf(home).filter(
    (each) =>
      existsSync(paths.adding(dirOf(home, each))) || layouts.some(({ shards }) => !shards.includes(each)),
  );
  const name = await chooseName(wanted, [...unfinished, nextName(home)], []);
  if (!namesOf(home).includes(name)) {
    checkName(home, name);
    checkNoneMoves(layouts);
    await checkLoginTriggers(members.home);
    await writeAdded(home, name);
    betweenSteps();
    home = writeNames(home, [...namesOf(home), name]);
    betweenSteps();
  } else if (!unfinished.includes(name)) {
    await (isNewMember(name) ? finishNewMember(home, name) : say(`${name} is a shard already`));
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
  await shareBundles(home, { ...added, provider: cluster.provider });
  await shareLogins(home, [added]);
  await tellGateways(home, name, "1");
  await enlist({ ...members, home: (await leaderOf(home))[1] }, name);
  await rememberNewMember(name);
  rmSync(paths.adding(added.dir), { force: true });
  await finishNewMember(home, name);
  return name;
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
    `${name} has been removed. Delete ${gone.dir} when you no longer need to restore to a time at which the shard existed`,
  );
}

function factoryOf(home: Home, add: (home: Home, name: string | undefined) => Promise<string>): ShardFactory {
  return {
    checkName: (name) => checkName(home, name ?? nextName(home)),
    // One command may add several.
    add: (name) => add({ ...home, ...openCluster(home.dir) }, name),
    stop: (name) => stopShard(home, name),
    startGateways: () => serveShardsLocally(home),
  };
}

export const sharedFactory = (home: Home): ShardFactory => factoryOf(home, addWithSharedFiles);
export const joinedFactory = (home: Home): ShardFactory => factoryOf(home, addJoined);
