/** The restore point of a local cluster that stops. Home stops before the other shards, and its gateway before its nodes. */
import { once } from "node:events";
import { codeOf, type Logger, messageOf, poll } from "@quorate/common";
import type { LocalShard } from "../../deployment/deployment.ts";
import { makeUnrequestedPoint } from "../../shards/points.ts";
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
  const signal = AbortSignal.timeout(timeoutMs);
  let waitsFor = "a shard or a repository doesn't answer in time";
  // A new shard is still making its first backup.
  const attempt = () =>
    makeUnrequestedPoint(home, signal).catch((error: unknown) => {
      waitsFor = messageOf(error);
      return codeOf(error) === "no_backups" ? undefined : Promise.reject(error);
    });
  const late = once(signal, "abort").then(() => Promise.reject(new Error(waitsFor)));
  try {
    const made = poll(attempt, { what: "backups", timeoutMs, intervalMs: 1_000, signal });
    const { name } = await Promise.race([made, late]);
    log.info({ name }, "made a restore point of all shards");
  } catch (error) {
    log.warn({ problem: signal.aborted ? waitsFor : messageOf(error) }, failure);
  }
}

/** For `quorate down`. `lines`: what the supervisor has logged meanwhile. Pure. */
export function lastPointWarning(lines: readonly string[]): string | undefined {
  const line = lines.findLast((each) => each.startsWith("{") && each.includes(failure));
  return line && `Warning: ${failure}: ${JSON.parse(line).problem}`;
}
