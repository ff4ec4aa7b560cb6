/** quorate shard add | remove. Each step looks at what is there, so the same command finishes an interrupted one. */
import { existsSync, rmSync } from "node:fs";
import { guardedGet, poll, SecretFile } from "@quorate/common";
import { z } from "zod";
import { askLeader } from "../deployment/observe.ts";
import { joinedShards, needJoined } from "../deployment/shard-set.ts";
import { betweenSteps } from "../interrupt.ts";
import { decided } from "../jobs/steps.ts";
import { bringUp } from "../nodes/bring-up.ts";
import { stopCluster, supervisorPid } from "../providers/local/down.ts";
import {
  accessOf,
  type OpenCluster,
  openCluster,
  paths,
  shardsOf,
  writeClusterFile,
} from "../providers/local/files.ts";
import { tellSupervisor } from "../providers/local/membership.ts";
import { startSupervisor } from "../providers/local/up.ts";
import { bad } from "../providers/machines/places.ts";
import { counted, say } from "../report.ts";
import { checkName, nextName, writeAdded } from "./add-files.ts";
import { dirOf, introduce } from "./files.ts";
import { checkNoneMoves, layoutsAt, namesOf } from "./layout.ts";
import { dismiss, enlist, untilUnused } from "./members.ts";
import { leaderOf } from "./points.ts";
import { databasesOf, Sessions } from "./sessions.ts";
import { takeTurn } from "./turn.ts";

const gatewayTimeoutMs = 60_000;
const askTimeoutMs = 5_000;

/** Home's list counts, so it comes last. */
function writeNames(home: OpenCluster, shards: readonly string[]): OpenCluster {
  for (const { dir, file } of shardsOf({
    ...home,
    file: { ...home.file, shards: [...shards] },
  }).toReversed()) {
    writeClusterFile(dir, { ...file, shards: [...shards] });
  }
  return openCluster(home.dir);
}

/** `hasLeader`: undefined if they are to know nothing of that shard. */
async function tellGateways(home: OpenCluster, shard: string, hasLeader: "1" | undefined): Promise<void> {
  tellSupervisor(home.dir);
  const { tls, tokenFile } = accessOf(home);
  const token = tokenFile === undefined ? undefined : new SecretFile(tokenFile).value;
  const sample = new RegExp(`^quorate_gateway_shard_has_leader\\{.*shard="${shard}".*\\} (\\d)`, "m");
  for (const { id, host, ports } of home.file.gateways) {
    const asked = { host, port: ports.http, path: "/metrics", serverName: id, timeoutMs: askTimeoutMs };
    const knows = async (): Promise<boolean> => {
      const answer = await guardedGet({ ...asked, tls, token }).catch(() => undefined);
      return answer?.code === 200 && sample.exec(answer.body)?.[1] === hasLeader;
    };
    await poll(knows, {
      what: `the gateway ${id} to learn of ${shard}: see "quorate logs ${id}"`,
      timeoutMs: gatewayTimeoutMs,
      intervalMs: 100,
    });
  }
}

/** Without a name: one that is unfinished, or else the next. Returns the name. */
export async function addShard(cluster: OpenCluster, wanted: string | undefined): Promise<string> {
  await using sessions = new Sessions();
  let [home, members] = await takeTurn(cluster, sessions);
  const layouts = await layoutsAt(members.home);
  const unfinished = namesOf(home).filter(
    (each) =>
      existsSync(paths.adding(dirOf(home, each))) || layouts.some(({ shards }) => !shards.includes(each)),
  );
  const name = wanted ?? (await decided("new shard", z.string(), () => unfinished[0] ?? nextName(home)));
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
const isBeforeFirstJoin = async (home: OpenCluster): Promise<boolean> =>
  (await joinedShards(home)) === undefined && (await databasesOf((await leaderOf(home))[1])).length === 0;

export async function removeShard(cluster: OpenCluster, name: string): Promise<void> {
  if (name !== namesOf(cluster)[0] && (await isBeforeFirstJoin(cluster))) {
    return say(`${name} is not a member`);
  }
  await using sessions = new Sessions();
  const [home, members] = await takeTurn(cluster, sessions);
  const joined = await needJoined(home);
  const { names } = joined;
  if (home.remote === true && !names.includes(name)) {
    return say(`${name} is not a member`);
  }
  const rest = names.filter((each) => each !== name);
  const problem =
    (!names.includes(name) && `there is no shard "${name}": the shards are ${names.join(", ")}`) ||
    (name === names[0] && `${name} is home, which can't be removed: choose another shard`) ||
    (rest.length < 2 && "a cluster keeps at least two shards: add another one first");
  if (problem !== false) {
    throw bad(problem);
  }
  await dismiss(members, name);
  await untilUnused(members, name);
  if (home.remote === true) {
    const to = { names: rest, adding: joined.adding.filter((each) => each !== name) };
    await askLeader(home, "putShards", { from: joined, to });
    return say(
      `${name} has been removed. Take it out of the gateways and the shardsFile, and stop its nodes`,
    );
  }
  const gone = openCluster(dirOf(home, name));
  introduce(shardsOf(home).filter(({ dir }) => dir !== gone.dir));
  await tellGateways(home, name, undefined);
  betweenSteps();
  await stopCluster(gone, (line) => say(`${name}: ${line}`));
  betweenSteps();
  writeNames(home, rest);
  say(
    `${name} has been removed. Delete ${gone.dir} when you no longer need the restore points that include it`,
  );
}
