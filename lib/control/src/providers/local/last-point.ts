/** The restore point of a local cluster that stops. Home stops before the other shards, and its gateway before its nodes. */
import { type Logger, messageOf } from "@quorate/common";
import type { LocalShard } from "../../deployment/deployment.ts";
import { describeAll, takeSightings } from "../../deployment/observe.ts";
import { makePointWithin } from "../../shards/points.ts";
import { backupConfigOf } from "./backups.ts";
import { shardsOf } from "./files.ts";

const timeoutMs = 30_000;
const failure = "no restore point of all shards has the last commits";

function makesBackups(home: LocalShard): boolean {
  try {
    return backupConfigOf(home) !== undefined;
  } catch {
    return false;
  }
}

/** A node that is awake or silent, or has missed a term, may know of later commits. */
async function isAsleep(shard: LocalShard): Promise<boolean> {
  const statuses = (await takeSightings(shard)).map(({ status }) => status);
  return statuses.every(
    (each) => each?.sleep === "suspended" && each.promisedTerm === statuses[0]?.promisedTerm,
  );
}

export async function isSuspendedWithPoint(home: LocalShard): Promise<boolean> {
  return (
    (await Promise.all(shardsOf(home).map(isAsleep))).every(Boolean) &&
    (await describeAll(home)).some((node) => node.isSuspendedWithPoint === true)
  );
}

/** In home's supervisor. It never throws, and never holds up the stop for long. */
export async function makeLastPoint(home: LocalShard, log: Logger): Promise<void> {
  if (!makesBackups(home)) {
    return;
  }
  try {
    if (await isSuspendedWithPoint(home)) {
      return;
    }
    const { name } = await makePointWithin(home, timeoutMs);
    log.info({ name }, "made a restore point of all shards");
  } catch (error) {
    log.warn({ problem: messageOf(error) }, failure);
  }
}

/** For `quorate down`. `lines`: what the supervisor has logged meanwhile. Pure. */
export function lastPointWarning(lines: readonly string[]): string | undefined {
  const line = lines.findLast((each) => each.startsWith("{") && each.includes(failure));
  return line && `Warning: ${failure}: ${JSON.parse(line).problem}`;
}
