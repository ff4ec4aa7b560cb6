/** A common restore point on request. backup/src/common-point.ts makes it. */
import { makeCommonPoint, type ShardLeader } from "@quorate/backup/common-point.ts";
import type { LocalServer } from "@quorate/backup/local-sql.ts";
import { codeOf, poll } from "@quorate/common";
import type { Point } from "@quorate/config/restore-points.ts";
import { backupsOf } from "../backups/backup.ts";
import { backupsAt } from "../deployment/backups.ts";
import type { Shard } from "../deployment/deployment.ts";
import { askLeader, leaderNode } from "../deployment/observe.ts";
import { needJoined, openShards } from "../deployment/shard-set.ts";
import { lastingSocketIn } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { warn } from "../report.ts";

const maxTries = 10;
const archiveWaitMs = 60_000;
/** A new leader first has to find out that it leads home. */
const keeperWaitMs = 10_000;

export async function leaderOf(shard: Shard): Promise<[string, LocalServer]> {
  return [shard.file.cluster, await lastingSocketIn(shard, await leaderNode(shard))];
}

async function reach(home: Shard, name: string): Promise<ShardLeader> {
  const [shard = home] = await openShards(home, [name]);
  const [, server] = await leaderOf(shard);
  const backup = (await backupsOf(shard)).findLast(({ damaged }) => !damaged)?.label;
  if (backup === undefined) {
    throw cliErrors.error("no_backups", `the shard ${name} has no backup yet: run "quorate backup now"`);
  }
  return { server, backup };
}

async function listInRepository(home: Shard, point: Point): Promise<void> {
  const attempt = (): Promise<unknown> =>
    askLeader(home, "keepPoint", point).catch((error: unknown) => {
      if (codeOf(error) !== "rpc_protocol") {
        return codeOf(error) === "refused" ? undefined : Promise.reject(error);
      }
      warn(
        "Home's leader runs an earlier release, so the backups don't list this point. Keep its name and backups.",
      );
      return true;
    });
  await poll(attempt, { what: "home's leader to list the restore point", timeoutMs: keeperWaitMs });
}

/** It is listed in the repository only. */
export async function makeUnrequestedPoint(home: Shard, signal?: AbortSignal): Promise<Point> {
  await needJoined(home);
  const leaderOf = (name: string): Promise<ShardLeader> => reach(home, name);
  const point = await makeCommonPoint({ home: home.file.cluster, leaderOf, maxTries, archiveWaitMs, signal });
  await listInRepository(home, point);
  return point;
}

export async function makePoint(home: Shard): Promise<Point> {
  const point = await makeUnrequestedPoint(home);
  await backupsAt(home).keepRequested(point);
  return point;
}
