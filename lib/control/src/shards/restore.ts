/** quorate restore for all shards together: its point or moment, and the commands for new machines. */

import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { timeOfPoint } from "@quorate/backup/common-point.ts";
import { messageOf } from "@quorate/common";
import type { Point } from "@quorate/config/restore-points.ts";
import { acrossLeaderChanges, type Leading, leadingIn, mayLackCommits } from "../backups/newest-commits.ts";
import { type RestoreRequest, targetOf } from "../backups/restore.ts";
import { backupsAt } from "../deployment/backups.ts";
import type { Shard } from "../deployment/deployment.ts";
import { joinedShards, openShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { note, warn } from "../report.ts";
import { howToRestore, type ShownPoint, shown } from "./backup.ts";
import { choosePoint, describeGoal, type Goal, microsOf } from "./point-choice.ts";
import type { ShardBackups } from "./point-list.ts";
import { makePoint, makeUnrequestedPoint } from "./points.ts";

export function checkRequest({ name, backupSet, timeline }: RestoreRequest): void {
  if ((name ?? backupSet ?? timeline) !== undefined) {
    throw cliErrors.error(
      "wrong_shard",
      "--name, --backup-set and --timeline are for one shard: add --shard, or leave them out",
    );
  }
}

/** Undefined: some shard has none, so no point can be made now. */
async function leadersOf(home: Shard): Promise<Leading[] | undefined> {
  if ((await leadingIn(home)) === undefined) {
    return undefined;
  }
  const shards = await openShards(home, (await joinedShards(home))?.names ?? []);
  const leaders = await Promise.all((shards.length === 0 ? [home] : shards).map(leadingIn));
  return leaders.every((each) => each !== undefined) ? leaders : undefined;
}

const allLead = async (home: Shard): Promise<boolean> => (await leadersOf(home)) !== undefined;

export const pointOfPresent = (home: Shard, make = makePoint): Promise<Point> =>
  acrossLeaderChanges(
    () => leadersOf(home),
    () => make(home),
  );

/** A moment needs a later point. */
async function needsNewPoint(home: Shard, target: ReplayTarget): Promise<boolean> {
  const micros = microsOf(target);
  if (micros === undefined) {
    return target.kind === "latest" && allLead(home);
  }
  const [newest] = await backupsAt(home).points({ count: 1 });
  return (timeOfPoint(newest?.name ?? "") ?? 0) <= Number(micros) / 1_000 && allLead(home);
}

/** If the cluster runs, its backups reach the moment afterwards. */
export async function archiveMoment(home: Shard, target: ReplayTarget): Promise<void> {
  if (microsOf(target) !== undefined && (await needsNewPoint(home, target))) {
    await pointOfPresent(home, makeUnrequestedPoint).catch((error: unknown) =>
      mayLackCommits(`No new restore point was made (${messageOf(error)})`, false),
    );
  }
}

/** Undefined: the present. */
export async function pointOf(home: Shard, target: ReplayTarget): Promise<Goal | undefined> {
  await archiveMoment(home, target);
  if (target.kind === "latest") {
    if (await allLead(home)) {
      return undefined;
    }
    mayLackCommits("Not every shard has a leader, and only leaders can make a new restore point");
  }
  return choosePoint(backupsAt(home), target);
}

/** A dry run makes no point, so it shows the newest one that is there. */
export async function showPoint(from: ShardBackups, target: ReplayTarget): Promise<ShownPoint> {
  const point = await choosePoint(from, target);
  const lines = Object.entries(point.backups).map(([shard, label]) => `${shard}: backup ${label}`);
  note([...lines, `to ${describeGoal(point)}`].join("\n"));
  return shown(point);
}

/** The data goes from the repository to the new machines. From here: the point, and the commands. */
export function targetOnMachines(
  word: string | undefined,
  request: RestoreRequest,
  why: string,
): ReplayTarget {
  const { into, nodes, basePort, check, toLsn, toTime, toName } = request;
  if ((into ?? nodes ?? basePort ?? check ?? toLsn) !== undefined) {
    throw bad(why);
  }
  return targetOf(word ?? ((toTime ?? toName) === undefined ? "latest" : undefined), request);
}

export function tellMachines(point: Point): ShownPoint {
  note(howToRestore(point));
  return shown(point);
}

export async function planRestoreOfShards(home: Shard, word: string | undefined, request: RestoreRequest) {
  checkRequest(request);
  const target = targetOf(word, request);
  const isPast = Number(microsOf(target) ?? 0) / 1_000 <= Date.now();
  if (isPast && (await needsNewPoint(home, target))) {
    warn("All shards have a leader, so the restore itself would make a new point first.");
    return showPoint(backupsAt(home), { ...target, kind: "latest" });
  }
  return showPoint(backupsAt(home), target);
}

export async function restoreShardsOnMachines(
  home: Shard,
  word: string | undefined,
  request: RestoreRequest,
) {
  checkRequest(request);
  const why =
    "--into, --nodes, --base-port, --check and --to-lsn are not for all shards on machines: leave them out";
  const point = await pointOf(home, targetOnMachines(word, request, why));
  return tellMachines(point ?? (await pointOfPresent(home)));
}
