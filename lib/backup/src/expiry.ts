/** Removes what retention.ts says. pgBackRest removes nothing by itself, because it counts damaged backups, too. */
import { isShard } from "@quorate/config/shard-list.ts";
import { listBackups } from "./archive-histories.ts";
import type { BackupWork } from "./backup-work.ts";
import { areInOneEra } from "./histories.ts";
import { backgroundNiceness } from "./pgbackrest.ts";
import { findPoints, lastBackupBefore } from "./point-files.ts";
import { allBackups, type Backup, type RepositoryInfo } from "./repository-info.ts";
import { type ExpiryPlan, isSound, planExpiry } from "./retention.ts";
import { verifyBackups } from "./verification.ts";
import { timelineOf } from "./wal-archive.ts";

const listTimeoutMs = 120_000;

/** Backups that are all of one era can't displace each other's history, so the archive isn't read for them. */
async function backupsIn({ pgbackrest }: BackupWork, info: RepositoryInfo): Promise<Backup[]> {
  const backups = allBackups(info);
  const [first = 0, ...others] = backups.map(({ walStop }) => timelineOf(walStop));
  return others.every((each) => areInOneEra(each, first)) ? backups : listBackups(pgbackrest, info);
}

/**
 * The backups that the newest restore point of all shards needs: the last sound one before it, and the one that it
 * names. Its list lies in the archive behind the named one, and may be older than the other.
 */
export async function neededByShards(work: BackupWork, info: RepositoryInfo): Promise<string[]> {
  const { cluster } = work.config;
  const point = isShard(work.config) ? (await findPoints(work, { count: 1 })).at(-1) : undefined;
  const present = (await backupsIn(work, info)).filter(
    ({ systemIdentifier }) => info.kind === "ok" && systemIdentifier === info.systemIdentifier,
  );
  const last = point && lastBackupBefore(point, cluster, present);
  return [point?.backups[cluster], last?.label].filter((label) => label !== undefined);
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
    const backups = await backupsIn(work, info);
    const made = backups.find((each) => each.label === label);
    // With a later era in the archive, pgBackRest could take all of this cluster's WAL for older than that era's backups.
    const accepted = made !== undefined && isSound(made) && made.abandoned !== true;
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

/** The labels of the directories in the repository. A backup has one from its beginning, but is listed only at its end. */
async function begunBackups({ pgbackrest, stanza, signal }: BackupWork): Promise<string[]> {
  const { stdout } = await pgbackrest.command("counting backups", ["repo-ls", `backup/${stanza}`], {
    signal,
    timeoutMs: listTimeoutMs,
  });
  return stdout.match(/^\d{8}-\d{6}F(?:_\d{8}-\d{6}[DI])?$/gm) ?? [];
}

/**
 * Before 2.59, `expire` removes the files of a backup that another host is making, unless it is asked for one backup.
 * So it is asked for one that never existed, and then goes on to remove WAL as usual.
 */
const noBackup = "19700101-000000F";

/**
 * After backup `label` was made, sound or not. Returns what was removed.
 *
 * With a bucket, no lock keeps another node from beginning a backup meanwhile. `expire` could then write a list of
 * backups that lacks the new one, and remove it. So the rest is left to that node, which expires after its own backup.
 */
export async function expireBackups(work: BackupWork, label: string): Promise<readonly Backup[]> {
  const { expired, accepted } = await provenPlan(work, label);
  const labels = new Set(expired.map((each) => each.label));
  // Each takes those with it that build on it, and no WAL.
  const roots = expired.filter(({ prior }) => !labels.has(prior ?? "")).map((each) => each.label);
  for (const set of accepted ? [...roots, noBackup] : roots) {
    const listed = allBackups(await work.pgbackrest.info()).map((each) => each.label);
    const begun = await begunBackups(work);
    if (begun.some((each) => each > label && !listed.includes(each))) {
      return expired.filter((each) => !listed.includes(each.label));
    }
    // WAL is kept for so many full backups, whatever their state: for all that are left. `expire` lists a complete
    // one again that the list has lost. If a directory is only a remnant, no WAL goes until the next backup.
    const fulls = new Set([...listed, ...begun].filter((each) => each.endsWith("F"))).size;
    const options = [`--set=${set}`, ...(set === noBackup ? [`--repo1-retention-archive=${fulls}`] : [])];
    await work.pgbackrest.command(
      "removing old backups",
      [...options, "--log-level-console=detail", "expire"],
      {
        signal: work.signal,
        niceness: backgroundNiceness,
        maxOutputBytes: 1 << 20,
      },
    );
  }
  return expired;
}
