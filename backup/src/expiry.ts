/** Removes what retention.ts says. pgBackRest removes nothing by itself, because it counts damaged backups, too. */
import { isShard } from "@quorate/config/shard-list.ts";
import type { BackupWork } from "./backup-work.ts";
import { backgroundNiceness } from "./pgbackrest.ts";
import { newestPointLsn } from "./point-files.ts";
import { allBackups, type Backup, type RepositoryInfo } from "./repository-info.ts";
import { type ExpiryPlan, isSound, planExpiry } from "./retention.ts";
import { verifyBackups } from "./verification.ts";
import { lsnOf } from "./wal-archive.ts";

/** The backup that the newest restore point of all shards needs. */
async function neededByShards(work: BackupWork, info: RepositoryInfo): Promise<string[]> {
  const lsn = isShard(work.config) ? await newestPointLsn(work, work.config.cluster) : undefined;
  const needed =
    lsn === undefined || info.kind !== "ok"
      ? undefined
      : info.backups.findLast((each) => isSound(each) && lsnOf(each.lsnStop) <= lsnOf(lsn));
  return needed === undefined ? [] : [needed.label];
}

/**
 * Before a sound full backup goes, its replacements are read back: the new backup, and the full one that will be the
 * oldest. A broken one is noted as such, which changes the plan.
 */
async function provenPlan(
  work: BackupWork,
  label: string,
): Promise<ExpiryPlan & { readonly accepted: boolean }> {
  const doubted = new Set<string>();
  for (;;) {
    const info = await work.pgbackrest.info();
    const backups = allBackups(info);
    const made = backups.find((each) => each.label === label);
    const accepted = made !== undefined && isSound(made);
    const input = { backups, retention: work.config.backup.retention, nowMs: Date.now(), accepted };
    const keep = planExpiry(input).expired.some(isSound) ? await neededByShards(work, info) : [];
    const plan = planExpiry({ ...input, keep });
    const { expired, oldestFull } = plan;
    if (
      made === undefined ||
      oldestFull === undefined ||
      !expired.some((each) => isSound(each) && each.type === "full")
    ) {
      return { ...plan, accepted };
    }
    if (doubted.has(oldestFull.label)) {
      throw new Error(
        `backup ${label} or ${oldestFull.label} is broken, but the repository has lost the note of that`,
      );
    }
    if (await verifyBackups(work, info, [made, oldestFull])) {
      return { ...plan, accepted };
    }
    doubted.add(oldestFull.label);
  }
}

/** After backup `label` was made, sound or not. Returns what was removed. */
export async function expireBackups(work: BackupWork, label: string): Promise<readonly Backup[]> {
  const { expired, accepted } = await provenPlan(work, label);
  const expire = (option: string) =>
    work.pgbackrest.command("removing old backups", [option, "--log-level-console=detail", "expire"], {
      signal: work.signal,
      niceness: backgroundNiceness,
      maxOutputBytes: 1 << 20,
    });
  const labels = new Set(expired.map((each) => each.label));
  // Each takes those with it that build on it, and no WAL.
  for (const root of expired.filter(({ prior }) => !labels.has(prior ?? ""))) {
    await expire(`--set=${root.label}`);
  }
  if (accepted) {
    // WAL is kept for so many full backups, whatever their state: for all that are left.
    const fulls = allBackups(await work.pgbackrest.info()).filter(({ type }) => type === "full");
    await expire(`--repo1-retention-archive=${fulls.length}`);
  }
  return expired;
}
