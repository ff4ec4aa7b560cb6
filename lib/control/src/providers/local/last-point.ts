/** The restore point of a local cluster that stops. Home stops before the other shards, and its gateway before its nodes. */
import { type Logger, messageOf } from "@quorate/common";
import type { LocalShard } from "../../deployment/deployment.ts";
import { makePointWithin } from "../../shards/points.ts";
import { backupConfigOf } from "./backups.ts";

const timeoutMs = 30_000;
const failure = "no restore point of all shards has the last commits";

function makesBackups(home: LocalShard): boolean {
  try {
    return backupConfigOf(home) !== undefined;
  } catch {
    return false;
  }
}

/** In home's supervisor. It never throws, and never holds up the stop for long. */
export async function makeLastPoint(home: LocalShard, log: Logger): Promise<void> {
  if (!makesBackups(home)) {
    return;
  }
  try {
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
