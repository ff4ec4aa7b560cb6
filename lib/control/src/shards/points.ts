/** A common restore point on request. lib/backup/src/common-point.ts makes it. */
import { once } from "node:events";
import { makeCommonPoint, type ShardLeader } from "@quorate/backup/common-point.ts";
import { codeOf, messageOf, poll } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import { backupsOf } from "../backups/backup.ts";
import { backupsAt } from "../deployment/backups.ts";
import type { Shard } from "../deployment/deployment.ts";
import { askLeader, leaderNode, takePicture } from "../deployment/observe.ts";
import { needJoined, openShard, openShards } from "../deployment/shard-set.ts";
import { lastingSocketIn } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { databasesOf } from "./sessions.ts";

const maxTries = 10;
const archiveWaitMs = 60_000;
/** A new leader first has to find out that it leads home. */
const listWaitMs = 10_000;
const firstBackupWaitMs = 120_000;

export async function leaderOf(shard: Shard): Promise<[string, LocalServer]> {
  return [shard.file.cluster, await lastingSocketIn(shard, await leaderNode(shard))];
}

async function reach(home: Shard, name: string): Promise<ShardLeader> {
  const [shard = home] = await openShards(home, [name]);
  const [, server] = await leaderOf(shard);
  const backup = (await backupsOf(shard)).findLast(
    ({ damaged, abandoned }) => !damaged && abandoned !== true,
  )?.label;
  if (backup === undefined) {
    throw cliErrors.error("no_backups", `the shard ${name} has no backup yet: run "quorate backup now"`);
  }
  return { server, backup };
}

async function listInRepository(home: Shard, point: Point): Promise<void> {
  const attempt = (): Promise<unknown> =>
    askLeader(home, "keepPoint", point).catch((error: unknown) =>
      codeOf(error) === "refused" ? undefined : Promise.reject(error),
    );
  await poll(attempt, { what: "home's leader to list the restore point", timeoutMs: listWaitMs });
}

/** It is listed in the repository only. */
export async function makeUnrequestedPoint(home: Shard, signal?: AbortSignal): Promise<Point> {
  await needJoined(home);
  const leaderOf = (name: string): Promise<ShardLeader> => reach(home, name);
  const point = await makeCommonPoint({ home: home.file.cluster, leaderOf, maxTries, archiveWaitMs, signal });
  await listInRepository(home, point);
  return point;
}

/** It waits for the first backup of a new shard, and gives up in time whatever hangs. */
export async function makePointWithin(home: Shard, timeoutMs: number): Promise<Point> {
  const signal = AbortSignal.timeout(timeoutMs);
  let waitsFor = "a shard or a repository doesn't answer in time";
  const attempt = () =>
    makeUnrequestedPoint(home, signal).catch((error: unknown) => {
      waitsFor = messageOf(error);
      return codeOf(error) === "no_backups" ? undefined : Promise.reject(error);
    });
  const made = poll(attempt, { what: "backups", timeoutMs, intervalMs: 1_000, signal });
  const late = once(signal, "abort").then(() => Promise.reject(signal.reason));
  return await Promise.race([made, late]).catch((error: unknown) =>
    Promise.reject(signal.aborted ? new Error(waitsFor) : error),
  );
}

/**
 * For the time in which a shard that comes or goes is a member without rows. With a point from then, every moment around
 * it can be restored (`shardsBetween`). It never throws.
 */
export async function keepMomentsRestorable(cluster: Shard): Promise<void> {
  try {
    const home = await openShard(cluster, cluster.file.cluster);
    if (
      (await takePicture(home)).backup !== null &&
      (await databasesOf((await leaderOf(home))[1])).length > 0
    ) {
      say("making a restore point, when each shard has a backup");
      await makePointWithin(home, firstBackupWaitMs);
    }
  } catch (error) {
    warn(
      `Warning: no restore point was made, so a restore may not reach the moments around this one: ${messageOf(error)}`,
    );
  }
}

export async function makePoint(home: Shard): Promise<Point> {
  const point = await makeUnrequestedPoint(home);
  await backupsAt(home).keepRequested(point);
  return point;
}
