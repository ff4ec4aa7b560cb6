/** quorate reshard split | merge | balance | isolate: adds the shards that are missing, and starts the workflow. */
import type { KeyType } from "@quorate/sharding/key-hash.ts";
import type { KeyRange } from "@quorate/sharding/map.ts";
import {
  chooseRanges,
  describeRange,
  describeShare,
  keyTypesSql,
  movesBetween,
  type Reshard,
  soleShard,
} from "@quorate/sharding/ranges.ts";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import { checkNoUpgrade } from "../upgrades/major/clusters.ts";
import {
  allWorkflows,
  askHome,
  askLeader,
  beginWorkflow,
  hasEnded,
  type StartOptions,
  setThrottle,
} from "../workflows/records.ts";
import { watchUntilFollowing } from "../workflows/verbs.ts";
import { checkNoneMoves, layoutsAt, namesOf } from "./layout.ts";
import { leaderOf } from "./points.ts";
import { carryingLine, pauseLines, predictPause } from "./predict-pause.ts";
import { splitPoints } from "./split-points.ts";

/** As quorate.start_reshard() makes it. */
const workflowName = (database: string): string => `reshard-${database.replace(/[^\w.-]/gu, "_")}`;

/** The same command again only watches. True if it is under way. */
async function isUnderWay(home: Shard, name: string, spec: string): Promise<boolean> {
  if (!(await allWorkflows(home)).some((each) => each.name === name && !hasEnded(each))) {
    return false;
  }
  // Another measurement would give slightly different split points.
  const sql = "select from quorate.workflow_records where name = $1 and wish #- '{change,at}' = $2";
  if ((await askLeader(home, sql, name, spec)).length === 0) {
    throw cliErrors.error("refused", `the workflow ${name} is under way: complete or cancel it first`);
  }
  return true;
}

/** `despite`: functions that are not to be checked. */
type Change = Reshard & { readonly despite?: readonly string[] };

async function checkObstacles(
  home: Shard,
  database: string,
  ranges: readonly KeyRange[],
  { despite = [] }: Change,
): Promise<void> {
  const sql = "select quorate.check_reshard(nullif($1, ''), array(select json_array_elements_text($2)))";
  await askHome(home, database, sql, soleShard(ranges) ?? "", JSON.stringify(despite));
}

/** Says what will happen. Refuses before anything has changed. */
async function plan(home: Deployment, database: string, change: Change) {
  await checkNoUpgrade(home);
  const [, leader] = await leaderOf(home);
  const layouts = await layoutsAt(leader);
  const layout = layouts.find((each) => each.database === database);
  if (layout === undefined) {
    const known = layouts.map((each) => each.database).join(", ");
    throw cliErrors.error(
      "refused",
      `there is no sharded database ${database}: name one of ${known} with --database`,
    );
  }
  const adds = [...new Set([change.into ?? []].flat())].filter((name) => !layout.shards.includes(name));
  const factory = adds.length > 0 ? await home.provider.shardFactory?.(home) : undefined;
  if (factory === undefined && adds.length > 0) {
    throw bad(
      `${adds[0]} is not a shard of ${database}: run "quorate shard add ${adds[0]}" first, or "quorate shard join" if the nodes have a shardsFile`,
    );
  }
  for (const name of adds.filter((each) => !namesOf(home).includes(each))) {
    factory?.checkName(name);
  }
  checkNoneMoves(adds.length > 0 ? layouts : [layout]);
  const types = (await askHome<{ key_type: KeyType }>(home, database, keyTypesSql)).map(
    (row) => row.key_type,
  );
  const chosen = chooseRanges(layout.ranges, [...layout.shards, ...adds], change, types);
  if ("problem" in chosen) {
    throw bad(chosen.problem);
  }
  const { ranges } = chosen;
  await checkObstacles(home, database, ranges, change);
  const rows = [...new Set([...ranges.map(({ shard }) => shard), ...layout.shards])].map((shard) => [
    shard,
    adds.includes(shard) ? "a new shard" : describeRange(layout.ranges, shard),
    describeRange(ranges, shard),
  ]);
  const moves = movesBetween(layout.ranges, ranges);
  formatTable([["SHARD", "NOW", "AFTER THE SWITCH"], ...rows]).forEach(say);
  for (const { from, to, share } of moves) {
    say(
      `${describeShare(share)} of ${database} ${share * 2 ** 32 === 1 ? "goes" : "go"} from ${from} to ${to}`,
    );
  }
  const pause = await predictPause(leader, database);
  [...pauseLines(pause), carryingLine].forEach(say);
  return { database, adds, ranges, moves, pause };
}

export async function reshard(
  home: Deployment,
  wanted: Reshard,
  options: StartOptions & Pick<Change, "despite"> & { readonly by?: "range" | "size" | "load" },
) {
  let change: Change = { ...wanted, ...(options.despite && { despite: options.despite }) };
  const { database = home.file.app.database, dryRun = false, by = "range" } = options;
  const name = workflowName(database);
  const begun = await isUnderWay(home, name, JSON.stringify({ database, change }));
  if (begun && dryRun) {
    throw cliErrors.error("refused", `${name} does that already: see "quorate workflow show ${name}"`);
  }
  if (!begun) {
    if (change.action === "split" && by !== "range") {
      change = { ...change, at: await splitPoints(home, database, change, by) };
    }
    const planned = await plan(home, database, change);
    if (dryRun) {
      say("Nothing has been changed.");
      return planned;
    }
    for (const shard of planned.adds) {
      await (await home.provider.shardFactory?.(home))?.add(shard);
    }
    await beginWorkflow(home, options, "quorate.start_reshard($1, $2)", database, JSON.stringify(change));
  } else if (options.throttle !== undefined) {
    await setThrottle(home, name, options.throttle);
  }
  return await watchUntilFollowing(home, name, options);
}
