/** quorate shard join: running shards become members. Each step looks at what is there, so the command can be repeated. */

import { isDeepStrictEqual } from "node:util";
import type { ClusterRecord, JoinedShards } from "@quorate/config/cluster-record.ts";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { joinedShards, needJoined, notListed, openShard, openShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { shareBundles } from "../extensions/rollout.ts";
import { betweenSteps } from "../interrupt.ts";
import { say, warn } from "../report.ts";
import { joinShards, waitsForShards } from "./accounts.ts";
import { joinRestored } from "./copies.ts";
import { someContentOf } from "./empty-database.ts";
import { becomeHome, untilGatewaysServe } from "./first-shard.ts";
import { checkLoginTriggers, checkNoneMoves, layoutsAt, namesOf } from "./layout.ts";
import { enlist } from "./members.ts";
import { finishNewMember, isNewMember, rememberNewMember } from "./new-member.ts";
import { leaderOf } from "./points.ts";
import { column, databasesOf, Sessions } from "./sessions.ts";
import { lockMembers, takeTurn, withPrograms } from "./turn.ts";

/** "quorate backup set" changes only members, and a shard's machines may wait for hours before it is one. Pure. */
export function hasMissedBackups(home: ClusterRecord, shard: string, own: ClusterRecord): boolean {
  const [wanted, has] = [home, own].map(({ backup }) => backup?.settings?.["repository"]);
  return (
    wanted !== undefined && home.shards?.names.includes(shard) === false && !isDeepStrictEqual(wanted, has)
  );
}

/** A leader answers only the shards that it lists. */
async function checkListed(home: Shard, names: readonly string[]): Promise<void> {
  const leaders = await Promise.all(
    (await openShards(home, names)).map((shard) => askLeader(shard, "describe", {})),
  );
  const majors = leaders.flatMap(({ versions }) => Number.parseInt(versions.postgres ?? "", 10) || []);
  if (new Set(majors).size > 1) {
    const each = leaders.map(({ cluster, versions }) => `${cluster} has ${versions.postgres}`);
    throw bad(
      `all shards need one major version of PostgreSQL, but ${each.join(", ")}: make the new one again`,
    );
  }
  for (const { node, cluster, record, shards = [] } of leaders) {
    const missing = names.find((name) => !shards.some((each) => each.name === name));
    if (missing !== undefined) {
      throw notListed(node, missing);
    }
    if (
      shards[0]?.name !== home.file.cluster ||
      (cluster !== home.file.cluster && record.shards !== undefined)
    ) {
      throw bad(`${node} has another home than ${home.file.cluster}: each shardsFile must begin with home`);
    }
    if (!isDeepStrictEqual(record.settings, leaders[0]?.record.settings)) {
      say(`${cluster} has other settings than home: make them equal with "quorate cluster set"`);
    }
    if (hasMissedBackups(leaders[0]?.record ?? record, cluster, record)) {
      warn(
        `WARNING: ${cluster} has missed a change of home's backups. When it has joined, repeat "quorate backup set" with the place`,
      );
    }
  }
}

/** Its databases will be replaced. */
async function checkEmpty(shard: Shard): Promise<void> {
  await using sessions = new Sessions();
  const [name, leader] = await leaderOf(shard);
  const ownSql =
    "select datname from pg_database where datname not in ('postgres', 'template0', 'template1')";
  for (const database of await column(await sessions.open(leader, "postgres"), ownSql)) {
    const content = await someContentOf(leader, database);
    if (content !== undefined) {
      throw cliErrors.error(
        "refused",
        `${name} has the ${content} in the database ${database}, but only an empty shard can join: make it again, or name the shards without it`,
      );
    }
  }
}

/** The first members share the ranges. Restored ones have theirs already. */
async function found(home: Deployment, wanted: readonly string[]): Promise<void> {
  await using sessions = new Sessions();
  const leader = await lockMembers(home, sessions, "change");
  const joined = await joinedShards(home);
  const mapped: string[] = [];
  for (const database of joined === undefined ? await databasesOf(leader) : []) {
    const sql = "select name from quorate.shards order by length(name), name";
    mapped.push(...(await column(await sessions.open(leader, database), sql)));
  }
  const names = joined?.names ?? [...new Set([home.file.cluster, ...(mapped.length > 0 ? mapped : wanted)])];
  await checkListed(home, [...new Set([...names, ...wanted])]);
  if (joined === undefined) {
    const shards = await openShards(home, names);
    await (mapped.length > 0 ? joinRestored(shards) : Promise.all(shards.map(checkEmpty)));
    for (const shard of mapped.length > 0 ? [] : shards.slice(1)) {
      await shareBundles(home, shard);
    }
    await askLeader(home, "putShards", { to: { names, adding: [] } });
    betweenSteps();
    await untilGatewaysServe(home);
  }
  await joinShards(home);
}

async function add(home: Deployment, name: string): Promise<void> {
  await using sessions = new Sessions();
  const members = await withPrograms((await takeTurn(home, sessions))[1]);
  let joined = await needJoined(home);
  const change = async (to: JoinedShards): Promise<void> => {
    await askLeader(home, "putShards", { from: joined, to });
    joined = to;
  };
  if (!joined.names.includes(name)) {
    checkNoneMoves(await layoutsAt(members.home));
    await checkLoginTriggers(members.home);
    await checkEmpty(await openShard(home, name));
    await change({ names: [...joined.names, name], adding: [...joined.adding, name] });
    betweenSteps();
  }
  await shareBundles(home, await openShard(home, name));
  await enlist(members, name, !joined.adding.includes(name));
  await rememberNewMember(name);
  await change({ ...joined, adding: joined.adding.filter((each) => each !== name) });
  await finishNewMember(home, name);
}

/** Home began without shards, and is no member yet. It keeps its databases, and the others join it one by one. */
async function isInUseAlone(home: Shard): Promise<boolean> {
  return (
    (await joinedShards(home)) === undefined &&
    (await databasesOf((await leaderOf(home))[1])).length === 0 &&
    !(await waitsForShards(home))
  );
}

/** Without names: all that are listed. Returns all members. */
export async function joinListed(home: Deployment, named: readonly string[]): Promise<readonly string[]> {
  const listed = namesOf(home);
  const wanted = named.length > 0 ? named : listed;
  if (await isInUseAlone(home)) {
    await checkListed(home, [...new Set([home.file.cluster, ...wanted])]);
    // Whoever has given its nodes a shardsFile has decided.
    await becomeHome(home, "several", { acceptLimits: true });
  }
  await found(home, wanted);
  const { names, adding } = await needJoined(home);
  const layouts = await layoutsAt((await leaderOf(home))[1]);
  for (const name of wanted) {
    if (
      !names.includes(name) ||
      adding.includes(name) ||
      layouts.some(({ shards }) => !shards.includes(name))
    ) {
      await add(home, name);
    } else if (isNewMember(name)) {
      await finishNewMember(home, name);
    }
  }
  const members = [...new Set([...names, ...wanted])];
  if (members.length > names.length || adding.length > 0) {
    await joinShards(home);
  }
  say(`the shards are ${members.join(", ")}`);
  return members;
}
