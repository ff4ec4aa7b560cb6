/** quorate restore: its target, the original's last WAL, and the plan. providers/local/ makes a new local cluster. */

import path from "node:path";
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { waitForArchiver } from "@quorate/backup/archiver-wait.ts";
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { backupErrors } from "@quorate/backup/error-codes.ts";
import { queueOf, shellQuote } from "@quorate/backup/pgbackrest-conf.ts";
import type { RestoreSource } from "@quorate/backup/restore-data.ts";
import type { RunningCluster } from "@quorate/backup/restore-plan.ts";
import { defaultSegmentBytes, lsnOf, segmentNumber, timelineOf } from "@quorate/backup/wal-archive.ts";
import { formatMoment, messageOf, momentExamples, parseMoment, poll } from "@quorate/common";
import { type LocalServer, localQuery } from "@quorate/common/postgres/local-sql.ts";
import { isOfLaterEra } from "@quorate/consensus";
import { manage } from "@quorate/proto/management.ts";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { anyNode, grpcAddress, takePicture } from "../deployment/observe.ts";
import { withSocketIn } from "../deployment/superuser.ts";
import { bad } from "../error-codes.ts";
import { note } from "../report.ts";
import { choiceAsOption, choiceInRequest, chosenRepository } from "./chosen-repository.ts";
import {
  acrossLeaderChanges,
  afterArchiveRepair,
  leadingIn,
  mayLackCommits,
  pictureAfterWake,
} from "./newest-commits.ts";

export type RestoreRequest = {
  readonly into?: string;
  readonly toTime?: string | undefined;
  readonly toLsn?: string | undefined;
  readonly toName?: string | undefined;
  /** This backup and no other. */
  readonly backupSet?: string | undefined;
  /** The history that has this timeline, if the archive has several. */
  readonly timeline?: number | undefined;
  readonly nodes?: number;
  readonly basePort?: number;
  readonly name?: string;
  readonly check?: boolean;
  readonly dryRun?: boolean;
  /** The original lives on, and the copy is started at once. */
  readonly isBranch?: boolean;
  /** The copy makes no backups of its own. */
  readonly isTemporary?: boolean;
};

const archiveWaitMs = 30_000;

/** "2 hours ago" counts from the start of the command, however often it is read. */
export function targetOf(
  word: string | undefined,
  request: RestoreRequest,
  nowMs = Math.floor(performance.timeOrigin),
): ReplayTarget {
  const { timeline } = request;
  return { ...endOf(word, request, nowMs), ...(timeline !== undefined && { timeline }) };
}

function endOf(word: string | undefined, request: RestoreRequest, nowMs: number): ReplayTarget {
  const { toTime, toLsn, toName } = request;
  const given = [word, toTime, toLsn, toName].filter((each) => each !== undefined);
  if (given.length !== 1) {
    throw bad(
      'the target is missing: use "latest", --to-time, --to-lsn or --to-name, like: quorate restore latest --into DIR',
    );
  }
  if (word !== undefined && word !== "latest") {
    throw bad(`"${word}" is not a target: write "latest", or use --to-time, --to-lsn or --to-name`);
  }
  if (toTime !== undefined) {
    const moment = parseMoment(toTime, nowMs);
    if (moment === undefined) {
      throw bad(
        `--to-time ${toTime} is not a valid time: check that the day exists, and write it like ${momentExamples}`,
      );
    }
    return { kind: "time", time: formatMoment(moment) };
  }
  if (toLsn !== undefined) {
    try {
      lsnOf(toLsn);
    } catch {
      throw bad(`--to-lsn ${toLsn}: write it like 0/16B3740`);
    }
    return { kind: "lsn", lsn: toLsn };
  }
  if (toName !== undefined) {
    return { kind: "name", name: toName };
  }
  return { kind: "latest" };
}

export function describeTarget(target: ReplayTarget): string {
  switch (target.kind) {
    case "standby":
    case "latest":
      return "the end of the archive";
    case "time":
      return `the moment ${target.time}`;
    case "lsn":
      return `position ${target.lsn}`;
    case "name":
      return `restore point "${target.name}"`;
  }
}

export const abandonedNote = (timeline: number | undefined): string =>
  `This restore follows timeline ${timeline}, which a recovery or a promotion has abandoned. The copy may have commits that the cluster has lost, and has none that it has made since.`;

/** The data goes from the repository to the new machine. From here: the last WAL, the plan, and the command. */
export async function restoreOnMachines(original: Shard, word: string | undefined, request: RestoreRequest) {
  const target = targetOf(word, request);
  if ((request.into ?? request.nodes ?? request.basePort ?? request.check) !== undefined) {
    throw bad("--into, --nodes, --base-port and --check are for local clusters: leave them out");
  }
  const closed = await archiveNow(original, target);
  const address = grpcAddress(await anyNode(original));
  const plan = await afterArchiveRepair(closed, () =>
    manage(address, "planRestore", { target, set: request.backupSet, ...choiceInRequest() }),
  );
  if (plan.lastSegment !== undefined && plan.abandoned !== true) {
    checkEnd(target, plan.lastSegment, closed);
  }
  checkEra(plan.timeline, closed);
  const flags = {
    "to-time": request.toTime,
    "to-lsn": request.toLsn,
    "to-name": request.toName,
    "backup-set": request.backupSet,
    timeline: request.timeline?.toString(),
    cluster: request.name,
  };
  const given = Object.entries(flags).flatMap(([name, value]) =>
    value === undefined ? [] : [`--${name} ${shellQuote(value)}`],
  );
  const command = [
    `quorate node init --address ADDRESS --backup PLACE --from-backup backup.json${choiceAsOption()}`,
    ...given,
  ].join(" ");
  note(
    `Backup ${plan.backup} and up to ${plan.segments} segments of WAL lead to ${describeTarget(target)}. Nothing is restored yet.`,
  );
  if (target.kind === "name") {
    note("Only the restore itself can tell whether the WAL has a point of that name. Otherwise it fails.");
  }
  if (plan.abandoned === true) {
    note(abandonedNote(plan.timeline));
  }
  note('Save "quorate secret backup" as backup.json on the first new machine, and run there:');
  note(`  ${command}`);
  note(
    "ADDRESS is that machine's. PLACE is for the new cluster's backups, and may be the old one. Add --systemd if it has the package.",
  );
  return { ...plan, command };
}

export async function runningCluster(original: Shard): Promise<RunningCluster | undefined> {
  const { leader, commitLsn } = await pictureAfterWake(original);
  return leader === null || commitLsn === null ? undefined : { nowMs: Date.now(), lsn: commitLsn };
}

/** Postgres also calls a segment archived that was damaged or dropped. Pure. */
export const endsBefore = (lastSegment: string, closed: string | undefined): boolean =>
  closed !== undefined &&
  segmentNumber(lastSegment, defaultSegmentBytes) < segmentNumber(closed, defaultSegmentBytes);

/** `timeline`: the one that the restore follows. `closed`: the segment that the running cluster has just archived. */
export function checkEra(timeline: number | undefined, closed: string | undefined): void {
  if (timeline !== undefined && closed !== undefined && isOfLaterEra(timeline, timelineOf(closed))) {
    mayLackCommits(
      `This restore follows timeline ${timeline} of another recovery, and not this cluster's (add --timeline ${timelineOf(closed)} for that)`,
    );
  }
}

const notArchived = (why: string): Error =>
  backupErrors.error(
    "nothing_to_restore",
    `${why}, so a copy would lack the newest commits. Repair the archiving ("quorate status" shows the cause), or restore only what is archived, with --from-backup and the output of "quorate secret backup"`,
  );

export function checkEnd(target: ReplayTarget, lastSegment: string, closed: string | undefined): void {
  if (target.kind === "latest" && endsBefore(lastSegment, closed)) {
    throw notArchived(`the archive ends with ${lastSegment}, before the cluster's last WAL (${closed})`);
  }
}

/** Postgres calls a segment archived when any repository has it. The chosen one may still have it in its queue. */
async function awaitQueue(postgres: LocalServer, file: string): Promise<void> {
  const [row] = await localQuery(postgres, "show data_directory");
  const queue = queueOf(path.dirname(String(row?.["data_directory"])), chosenRepository());
  const sql = `select from pg_ls_dir($1, true, false) as name where name !~ '^[.]' and name collate "C" <= $2`;
  let waiting = Number.POSITIVE_INFINITY;
  const isPushed = async (): Promise<boolean> => {
    waiting = (await localQuery(postgres, sql, { values: [queue, file] })).length;
    return waiting === 0;
  };
  await poll(isPushed, {
    what: `the ${chosenRepository()} repository to take ${file}`,
    timeoutMs: archiveWaitMs,
    progress: () => -waiting,
    intervalMs: 200,
  });
}

function archiveOn(original: Shard, leader: string): Promise<string> {
  return withSocketIn(original, findNode(original, leader), async (postgres) => {
    const [row] = await localQuery(
      postgres,
      // A switch right behind another one does nothing and names a segment that is never complete.
      "select pg_walfile_name(pg_create_restore_point('quorate restore') - 1) as file, pg_switch_wal()",
    );
    const file = String(row?.["file"]);
    await waitForArchiver((sql, values) => localQuery(postgres, sql, { values }), file, {
      what: `${file} to be archived`,
      timeoutMs: archiveWaitMs,
    });
    await awaitQueue(postgres, file);
    return file;
  });
}

/**
 * If the original runs, its last WAL is archived first, and this returns that segment. If its leader can't do that,
 * "latest" can't be reached. Any other target may be in the archive already.
 */
export function archiveNow(
  original: Shard,
  target?: Pick<ReplayTarget, "kind">,
): Promise<string | undefined> {
  const doubt = (why: string): undefined => {
    mayLackCommits(why, target === undefined || target.kind === "latest");
    return undefined;
  };
  return acrossLeaderChanges(
    () => leadingIn(original),
    async (leader) =>
      leader === undefined
        ? doubt("The cluster has no leader that could archive its last WAL")
        : archiveOn(original, leader.id),
  ).catch(async (error: unknown) => {
    const problem = `could not archive its last WAL (${messageOf(error)})`;
    if (target?.kind !== "latest") {
      return doubt(`The cluster ${problem}`);
    }
    const { backup } = await takePicture(original);
    const until = (chosenRepository() === "first" ? backup : backup?.second)?.restorable?.to;
    throw notArchived(`the cluster ${problem}${until ? `. The archive reaches only ${until}` : ""}`);
  });
}

export function showPlan({ plan, isAbandoned = false }: RestoreSource, request: RestoreRequest) {
  const { backup } = plan;
  note(
    `backup ${backup.label} (${backup.type}, ${formatBytes(backup.databaseBytes)}) of ${new Date(backup.stoppedAtMs).toISOString()}${backup.damaged ? ", DAMAGED" : ""}`,
  );
  note(
    `WAL ${plan.firstSegment} … ${plan.lastSegment} (${plan.segments} segments), timeline ${plan.timeline}`,
  );
  note(
    `to ${describeTarget(plan.target)}; the archive reaches ${new Date(plan.archivedUntilMs).toISOString()}`,
  );
  if (isAbandoned && request.dryRun === true) {
    note(abandonedNote(plan.timeline)); // otherwise the restore says it
  }
  return {
    backup: backup.label,
    type: backup.type,
    databaseBytes: backup.databaseBytes,
    timeline: plan.timeline,
    abandoned: isAbandoned,
    firstSegment: plan.firstSegment,
    lastSegment: plan.lastSegment,
    segments: plan.segments,
    archivedUntil: new Date(plan.archivedUntilMs).toISOString(),
    target: plan.target,
    into: request.into ?? null,
  };
}
