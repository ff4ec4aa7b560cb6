/**
 * Verifies the repository, and notes in it what is broken.
 *
 * A scheduled run reads what is new, and the backup that a restore would use now. Every 30 days it reads everything.
 * pgBackRest verifies one backup or the whole repository, but no range of WAL, so new segments are checked here.
 */
import { codeOf, messageOf } from "@quorate/common";
import { directoryOf, segmentFilePattern } from "./archive-listing.ts";
import { noteOptions, type Verified } from "./backup-notes.ts";
import type { BackupWork } from "./backup-work.ts";
import { BackupError, backgroundNiceness } from "./pgbackrest.ts";
import { inParallel, processesFor } from "./processes.ts";
import { allBackups, type Backup, type RepositoryInfo } from "./repository-info.ts";
import { isSound } from "./retention.ts";
import { readSegmentFile } from "./segment-file.ts";
import { parseVerify, type VerifyReport } from "./verify-report.ts";
import { defaultSegmentBytes, segmentName, segmentNumber, timelineOf } from "./wal-archive.ts";

const wholeIntervalMs = 30 * 86_400_000;
/** pgBackRest says nothing while all is well. Where its reading can't be watched, this is its only deadline. */
const silenceMs = 12 * 3_600_000;
const maxBadSegments = 100;
const what = "verifying the repository";

/** What one run has found. */
class Findings {
  /** By label: what is wrong, or null. */
  readonly backups = new Map<string, string | null>();
  /** By name: whether it is as it was written. */
  readonly segments = new Map<string, boolean>();
  /** What is wrong besides. */
  readonly faults: string[] = [];
  segmentCount = 0;
  fileCount = 0;
}

function verifyFailed(message: string): BackupError {
  const todo = "make a new full backup and check the disk of the repository";
  return new BackupError({ code: "verify_failed", message, todo }, what);
}

const summary = (segments: number, files: number): string =>
  `${segments} WAL segments, ${files} files: all checksums are right`;

const brokenLines = (backups: ReadonlyMap<string, string | null>): string[] =>
  [...backups].flatMap(([label, fault]) => (fault === null ? [] : [`backup ${label}: ${fault}`]));

/** pgBackRest's report as one line; throws when something is wrong with the repository. */
export function judgeVerify(output: string): string {
  const report = parseVerify(output);
  const faults = [...brokenLines(report.backups), ...report.archiveFaults];
  if (report.failed || faults.length > 0) {
    throw verifyFailed(faults.join("; ") || output.trim());
  }
  return summary(report.segments, report.files);
}

/** Undefined: it has gone since it was listed. */
async function isIntact(work: BackupWork, archiveId: string, file: string): Promise<boolean | undefined> {
  const options = { signal: work.signal, niceness: backgroundNiceness };
  const contents = await readSegmentFile({ ...work, archiveId }, file, what, options);
  if (contents === "compressed in an unknown way") {
    throw verifyFailed(`${file} is ${contents}`);
  }
  return contents === "gone" ? undefined : contents !== "damaged";
}

async function checkSegments(
  work: BackupWork,
  findings: Findings,
  archiveId: string,
  directories: readonly string[],
  isWanted: (segment: string) => boolean,
): Promise<void> {
  for (const [at, directory] of directories.entries()) {
    const files: string[] = [];
    await work.pgbackrest.listFiles(`${archiveId}/${directory}`, ({ name }) => {
      if (segmentFilePattern.test(name) && isWanted(name.slice(0, 24))) {
        files.push(name);
      }
    });
    await inParallel(files, processesFor(work.config.backup).backup, async (file) => {
      const intact = await isIntact(work, archiveId, file);
      if (intact !== undefined) {
        findings.segments.set(file.slice(0, 24), intact);
      }
    });
    work.onPercent((100 * (at + 1)) / directories.length);
  }
}

function checkNamed(work: BackupWork, findings: Findings, archiveId: string, names: readonly string[]) {
  const wanted = new Set(names.filter((name) => !findings.segments.has(name)));
  const directories = [...new Set([...wanted].map(directoryOf))];
  return checkSegments(work, findings, archiveId, directories, (name) => wanted.has(name));
}

/** `label`: only this backup, those that it builds on, and its own WAL. */
async function askPgbackrest(work: BackupWork, findings: Findings, label?: string): Promise<void> {
  const set = label === undefined ? [] : [`--set=${label}`];
  const { stdout } = await work.pgbackrest.command(
    what,
    [...set, "--output=text", "--verbose", "--log-level-console=info", "verify"],
    { signal: work.signal, niceness: backgroundNiceness, idleTimeoutMs: silenceMs },
  );
  const report = parseVerify(stdout);
  for (const [each, fault] of report.backups) {
    findings.backups.set(each, fault);
  }
  findings.segmentCount += report.segments;
  findings.fileCount += report.files;
  for (const fault of unexplained(report, stdout)) {
    findings.faults.push(fault);
  }
  // A segment that expired under the verification is no fault, and neither is a read that failed once.
  for (const [archiveId, suspects] of Map.groupBy(report.suspectSegments, (each) => each.archiveId)) {
    await checkNamed(
      work,
      findings,
      archiveId,
      suspects.map(({ name }) => name),
    );
  }
}

function unexplained(report: VerifyReport, output: string): string[] {
  const { suspectSegments, archiveFaults, otherFaults, failed, backups } = report;
  if (!/^\s*status: (?:ok|error)/m.test(output)) {
    return [`pgBackRest's report can't be read: ${output.trim()}`];
  }
  const faults = [...(failed ? otherFaults : []), ...(suspectSegments.length === 0 ? archiveFaults : [])];
  const isExplained = faults.length + suspectSegments.length + brokenLines(backups).length > 0;
  return failed && !isExplained ? [output.trim()] : faults;
}

function archiveOf(info: RepositoryInfo, backup: Backup): string {
  const generations = info.kind === "ok" ? [...(info.former ?? []), info] : [];
  return (
    generations.find(({ backups }) => backups.some(({ label }) => label === backup.label))?.archiveId ?? ""
  );
}

const holds = ({ walStart, walStop }: Backup, segment: string): boolean =>
  walStart <= segment && segment <= walStop;

/** pgBackRest doesn't notice if WAL is missing that a backup needs. Returns what the archive has of that WAL. */
async function checkOwnWal(
  work: BackupWork,
  findings: Findings,
  info: RepositoryInfo,
  backups: readonly Backup[],
): Promise<string[]> {
  const unsuspected = backups.filter(
    ({ label, walStart }) => walStart !== "" && typeof findings.backups.get(label) !== "string",
  );
  const found: string[][] = [];
  for (const [archiveId, group] of Map.groupBy(unsuspected, (backup) => archiveOf(info, backup))) {
    const { segments } = await work.pgbackrest.listArchive(archiveId, (directories) =>
      directories.filter((each) =>
        group.some(({ walStart, walStop }) => directoryOf(walStart) <= each && each <= directoryOf(walStop)),
      ),
    );
    const have = new Set(segments.map(({ name }) => name));
    for (const { label, walStart, walStop } of group) {
      const needed = segmentsBetween(walStart, walStop);
      if (!needed.every((name) => have.has(name))) {
        findings.backups.set(label, `the archive lacks some of its WAL (${walStart} to ${walStop})`);
      }
      found.push(needed.filter((name) => have.has(name)));
    }
  }
  return found.flat();
}

/** A backup is made on one timeline. */
function segmentsBetween(first: string, last: string): string[] {
  const start = segmentNumber(first, defaultSegmentBytes);
  const length = Number(segmentNumber(last, defaultSegmentBytes) - start) + 1;
  return Array.from({ length }, (_, at) =>
    segmentName(timelineOf(first), start + BigInt(at), defaultSegmentBytes),
  );
}

/** Its files may have been read with a backup that builds on it. pgBackRest gives up if the first segment is unreadable. */
async function checkBackup(work: BackupWork, findings: Findings, info: RepositoryInfo, backup: Backup) {
  const { label, walStart } = backup;
  const failure = findings.backups.has(label)
    ? null
    : await askPgbackrest(work, findings, label).then(
        () => null,
        (error: unknown) => ({ error }),
      );
  const own = await checkOwnWal(work, findings, info, [backup]);
  if (failure !== null && walStart !== "" && typeof findings.backups.get(label) !== "string") {
    await checkNamed(work, findings, archiveOf(info, backup), own);
    if (!own.some((name) => findings.segments.get(name) === false)) {
      throw failure.error;
    }
  }
}

const badSegmentsOf = ({ segments }: Findings): string[] =>
  [...segments].flatMap(([name, intact]) => (intact ? [] : [name])).sort();

/** Backups that have expired meanwhile, or were never finished, are of no concern. */
function settle(findings: Findings, backups: readonly Backup[]): void {
  const labels = new Set(backups.map(({ label }) => label));
  for (const label of findings.backups.keys()) {
    if (!labels.has(label)) {
      findings.backups.delete(label);
    }
  }
  const bad = badSegmentsOf(findings);
  for (const backup of backups) {
    const segment = bad.find((name) => holds(backup, name));
    if (segment !== undefined) {
      findings.backups.set(backup.label, `its WAL segment ${segment} is damaged`);
    }
  }
}

function annotate(work: BackupWork, label: string, notes: Parameters<typeof noteOptions>[0]) {
  const args = [`--set=${label}`, ...noteOptions(notes), "annotate"];
  return work.pgbackrest.command("noting the result", args, { signal: work.signal });
}

/** `clears`: the run has seen all that can be wrong with a backup, so it takes earlier notes back. */
async function noteBroken(work: BackupWork, findings: Findings, backups: readonly Backup[], clears: boolean) {
  for (const { label, broken } of backups) {
    const fault = findings.backups.get(label);
    if (typeof fault === "string" ? fault !== broken : fault === null && clears && broken !== undefined) {
      await annotate(work, label, { broken: fault ?? null });
    }
  }
}

/** Reads these backups back, and notes the broken ones. True: all are whole. */
export async function verifyBackups(work: BackupWork, info: RepositoryInfo, backups: readonly Backup[]) {
  const findings = new Findings();
  for (const backup of backups) {
    await checkBackup(work, findings, info, backup);
  }
  settle(findings, allBackups(info));
  await noteBroken(work, findings, allBackups(info), false);
  if (brokenLines(findings.backups).length > 0) {
    return false;
  }
  if (findings.faults.length > 0) {
    throw verifyFailed(findings.faults.join("; "));
  }
  return true;
}

export type VerifyPlan =
  | { readonly kind: "whole" }
  /** `backups`: newest first. `segment`: WAL is read from this one on. */
  | { readonly kind: "new"; readonly backups: readonly Backup[]; readonly segment: string };

/** Before the first whole run, the time counts from the oldest backup. */
function wholeAtMsOf(info: RepositoryInfo): number {
  return (info.kind === "ok" ? info.verified?.wholeAtMs : undefined) ?? allBackups(info)[0]?.startedAtMs ?? 0;
}

/** Of a scheduled run. Pure. */
export function planVerification(info: RepositoryInfo, nowMs: number): VerifyPlan {
  const sound = info.kind === "ok" ? info.backups.filter(isSound) : [];
  const newest = sound.at(-1);
  if (info.kind !== "ok" || newest === undefined || Math.abs(nowMs - wholeAtMsOf(info)) >= wholeIntervalMs) {
    return { kind: "whole" };
  }
  const sinceMs = info.verified?.atMs ?? newest.startedAtMs;
  const fulls = sound.filter(
    (each) => each !== newest && each.type === "full" && each.stoppedAtMs >= sinceMs,
  );
  return {
    kind: "new",
    backups: [newest, ...fulls.reverse()],
    segment: info.verified?.segment || newest.walStart,
  };
}

/** Notes what was found, and how far the verification has come. Throws BackupError. */
async function conclude(
  work: BackupWork,
  findings: Findings,
  progress: Omit<Verified, "badSegments">,
  isWhole: boolean,
): Promise<string> {
  const info = await work.pgbackrest.info();
  const backups = allBackups(info);
  settle(findings, backups);
  const present = info.kind === "ok" ? info : undefined;
  const bad = badSegmentsOf(findings);
  // Damage that is known, and older than the newest backup, is in the status already.
  const known = new Set(isWhole ? [] : present?.verified?.badSegments);
  const start = present?.backups.findLast(isSound)?.walStart ?? "";
  const news = bad.filter((name) => !known.has(name) || name >= start);
  const faults = [
    ...brokenLines(findings.backups),
    ...(news.length === 0 ? [] : [`${news.length} WAL segments are damaged, the first is ${news[0]}`]),
    ...findings.faults,
  ];
  let unnoted = "";
  try {
    await noteBroken(work, findings, backups, isWhole);
    const newest = present?.backups.at(-1);
    if (newest !== undefined && findings.faults.length === 0) {
      const badSegments = bad.filter((_, at) => at === 0 || at > bad.length - maxBadSegments);
      await annotate(work, newest.label, { verified: { ...progress, badSegments } });
    }
  } catch (error) {
    const why = codeOf(error) === "backup_running" ? "a backup is running" : messageOf(error);
    unnoted = `; the next verification reads the same files again, because this result couldn't be stored: ${why}`;
  }
  if (faults.length > 0) {
    throw verifyFailed(faults.join("; ") + unnoted);
  }
  return summary(findings.segmentCount, findings.fileCount) + unnoted;
}

/** Throws BackupError. */
export async function verifyWhole(work: BackupWork): Promise<string> {
  const atMs = Date.now();
  const findings = new Findings();
  await askPgbackrest(work, findings);
  const info = await work.pgbackrest.info();
  await checkOwnWal(work, findings, info, allBackups(info));
  // What was archived while this ran is left to the next run.
  const start = info.kind === "ok" ? info.backups.findLast((each) => each.stoppedAtMs <= atMs)?.walStart : "";
  const segment = [start ?? "", (info.kind === "ok" && info.verified?.segment) || ""].sort().at(-1) ?? "";
  return conclude(work, findings, { atMs, wholeAtMs: atMs, segment }, true);
}

/** Throws BackupError. */
export async function verifyScheduled(work: BackupWork, nowMs: number): Promise<string> {
  const info = await work.pgbackrest.info();
  const plan = planVerification(info, nowMs);
  if (plan.kind === "whole" || info.kind !== "ok") {
    return verifyWhole(work);
  }
  const findings = new Findings();
  const archiveId = info.archiveId ?? "";
  const read = async (): Promise<void> => {
    for (const backup of plan.backups) {
      await checkBackup(work, findings, info, backup);
    }
    const all = await work.pgbackrest.listDirectories(archiveId);
    const directories = all.filter((each) => each >= directoryOf(plan.segment));
    await checkSegments(work, findings, archiveId, directories, (name) => name >= plan.segment);
    await checkNamed(work, findings, archiveId, info.verified?.badSegments ?? []);
  };
  await read().catch((error: unknown) => {
    // What was found until then must be noted.
    if (brokenLines(findings.backups).length + badSegmentsOf(findings).length === 0) {
      throw error;
    }
    findings.faults.push(messageOf(error));
  });
  findings.segmentCount = findings.segments.size;
  const segment = [...findings.segments.keys()].reduce(
    (last, name) => (name > last ? name : last),
    plan.segment,
  );
  const result = await conclude(
    work,
    findings,
    { atMs: nowMs, wholeAtMs: wholeAtMsOf(info), segment },
    false,
  );
  return `newest backup and new WAL, ${result}`;
}
