/** Finds the backup and the WAL of a restore in the repository. Of the archive it lists only what the restore may need. */
import { emptyHistory, historyOf, readHistories } from "./archive-histories.ts";
import { type ArchiveListing, directoryOf, emptyListing } from "./archive-listing.ts";
import type { ReplayTarget } from "./archive-replay.ts";
import { backupErrors } from "./error-codes.ts";
import { continues } from "./histories.ts";
import { chooseHistory } from "./history-choice.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import type { RepositoryInfo } from "./repository-info.ts";
import {
  generationFor,
  neededWal,
  planRestore,
  type RestorePlan,
  type RunningCluster,
} from "./restore-plan.ts";
import { refuseSuperseded } from "./superseded.ts";
import { defaultSegmentBytes, lsnOf, type Timeline, timelineOf } from "./wal-archive.ts";

export type RestoreSource = {
  readonly plan: RestorePlan;
  readonly listing: ArchiveListing;
  /** The backup is from before an upgrade in place. */
  readonly isFormer?: boolean;
  /** The plan follows a history that a recovery or a promotion has abandoned. */
  readonly isAbandoned?: boolean;
};

/** Names of segments. Without `last`: to the end of the archive. */
export type WalSpan = { readonly first: string; readonly last?: string | undefined };

/** So many directories beyond `last` cost little, and the plan then tells where the archive ends. */
const cheapDirectories = 32;

function within(
  directories: readonly string[],
  history: readonly Timeline[],
  { first, last }: WalSpan,
): string[] {
  const ids = new Set(history.map(({ id }) => id));
  const from = directories.filter((each) => each >= directoryOf(first) && ids.has(timelineOf(each)));
  const needed = last === undefined ? from : from.filter((each) => each <= directoryOf(last));
  return from.length - needed.length > cheapDirectories ? needed : from;
}

/** The present history, and what is archived of it. Without `span` the listing is of all of it. */
export async function lookIntoArchive(
  pgbackrest: Pgbackrest,
  info: RepositoryInfo,
  span: (history: readonly Timeline[]) => WalSpan = () => ({ first: "" }),
): Promise<{ readonly listing: ArchiveListing; readonly history: readonly Timeline[] }> {
  const archiveId = info.kind === "ok" ? info.archiveId : null;
  if (archiveId === null) {
    return { listing: emptyListing, history: emptyHistory.timelines };
  }
  const history = historyOf(await readHistories(pgbackrest, archiveId)).timelines;
  const wanted = span(history);
  return { listing: await pgbackrest.listArchive(archiveId, (all) => within(all, history, wanted)), history };
}

/** Looks into the repository; changes nothing. `label`: this backup and no other, even if it is damaged. */
export async function lookForRestore(
  pgbackrest: Pgbackrest,
  target: ReplayTarget,
  label?: string,
  running?: RunningCluster,
): Promise<RestoreSource> {
  const all = await pgbackrest.info();
  if (label === undefined && (target.kind === "latest" || target.kind === "standby")) {
    refuseSuperseded(all);
  }
  const former = all.kind === "ok" ? (all.former ?? []) : [];
  const info = all.kind === "ok" ? { ...all, ...generationFor(all, former, target, label) } : all;
  const lastBefore = former.at(-1)?.backups.findLast(({ damaged }) => !damaged);
  if (info.kind !== "ok" || info.backups.length === 0) {
    throw backupErrors.error(
      "nothing_to_restore",
      lastBefore !== undefined
        ? `there is no backup since the major upgrade yet: --backup-set ${lastBefore.label} restores the data from before it`
        : 'the repository has no backup of this cluster: "quorate status" shows the reason; or use another repository',
    );
  }
  const { archiveId } = info;
  const histories = archiveId === null ? [emptyHistory] : await readHistories(pgbackrest, archiveId);
  const wanted = { backups: info.backups, target, ...(label === undefined ? {} : { label }) };
  const archive = { pgbackrest, stanza: pgbackrest.stanza, archiveId: archiveId ?? "" };
  const { history, endedAtMs, targetLsn } = await chooseHistory(archive, histories, wanted);
  const backups = info.backups.filter(
    ({ lsnStop }) => targetLsn === undefined || label !== undefined || lsnOf(lsnStop) <= targetLsn,
  );
  const wish = { ...wanted, backups, history: history.timelines };
  const span = neededWal(wish);
  const listing =
    archiveId === null
      ? emptyListing
      : await pgbackrest.listArchive(archiveId, (all) => within(all, wish.history, span));
  const isFormer = former.some(({ backups }) => backups === info.backups);
  const present = historyOf(histories);
  const plan = planRestore({
    ...wish,
    listing,
    segmentBytes: defaultSegmentBytes,
    running: isFormer || history !== present ? undefined : running,
    endedAtMs,
  });
  return { plan, listing, isFormer, isAbandoned: !continues(present, history) };
}
