/** Finds the backup and the WAL of a restore in the repository. Of the archive it lists only what the restore may need. */
import { type ArchiveListing, directoryOf, emptyListing } from "./archive-listing.ts";
import type { ReplayTarget } from "./archive-replay.ts";
import { backupErrors } from "./error-codes.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import type { RepositoryInfo } from "./repository-info.ts";
import {
  generationFor,
  neededWal,
  planRestore,
  type RestorePlan,
  type RunningCluster,
} from "./restore-plan.ts";
import {
  defaultSegmentBytes,
  historyFileName,
  newestTimeline,
  parseHistory,
  type Timeline,
} from "./wal-archive.ts";

export type RestoreSource = {
  readonly plan: RestorePlan;
  readonly listing: ArchiveListing;
  /** The backup is from before an upgrade in place. */
  readonly isFormer?: boolean;
};

/** Names of segments. Without `last`: to the end of the archive. */
export type WalSpan = { readonly first: string; readonly last?: string | undefined };

/** So many directories beyond `last` cost little, and the plan then tells where the archive ends. */
const cheapDirectories = 32;

function within(directories: readonly string[], { first, last }: WalSpan): string[] {
  const from = directories.filter((each) => each >= directoryOf(first));
  const needed = last === undefined ? from : from.filter((each) => each <= directoryOf(last));
  return from.length - needed.length > cheapDirectories ? needed : from;
}

/** Of the newest timeline with a segment. A push that failed may have left an empty directory. */
export async function newestHistory(pgbackrest: Pgbackrest, archiveId: string): Promise<Timeline[]> {
  for (let count = 1; ; count *= 8) {
    let total = 0;
    const listing = await pgbackrest.listArchive(archiveId, (directories) => {
      total = directories.length;
      return directories.slice(-count);
    });
    const timeline = newestTimeline(listing);
    if (timeline !== undefined || count >= total) {
      const file = historyFileName(timeline ?? 1);
      const text = listing.histories.includes(file) ? await pgbackrest.readHistory(archiveId, file) : "";
      return parseHistory(timeline ?? 1, text);
    }
  }
}

/** What is archived, and the history of its newest timeline. Without `span` the listing is of the whole archive. */
export async function lookIntoArchive(
  pgbackrest: Pgbackrest,
  info: RepositoryInfo,
  span: (history: readonly Timeline[]) => WalSpan = () => ({ first: "" }),
): Promise<{ readonly listing: ArchiveListing; readonly history: readonly Timeline[] }> {
  const archiveId = info.kind === "ok" ? info.archiveId : null;
  if (archiveId === null) {
    return { listing: emptyListing, history: parseHistory(1, "") };
  }
  const history = await newestHistory(pgbackrest, archiveId);
  const wanted = span(history);
  return { listing: await pgbackrest.listArchive(archiveId, (all) => within(all, wanted)), history };
}

/** Looks into the repository; changes nothing. `label`: this backup and no other, even if it is damaged. */
export async function lookForRestore(
  pgbackrest: Pgbackrest,
  target: ReplayTarget,
  label?: string,
  running?: RunningCluster,
): Promise<RestoreSource> {
  const all = await pgbackrest.info();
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
  const wish = { backups: info.backups, target, ...(label === undefined ? {} : { label }) };
  const { listing, history } = await lookIntoArchive(pgbackrest, info, (history) =>
    neededWal({ ...wish, history }),
  );
  const isFormer = former.some(({ backups }) => backups === info.backups);
  const plan = planRestore({
    ...wish,
    listing,
    history,
    segmentBytes: defaultSegmentBytes,
    running: isFormer ? undefined : running,
  });
  return { plan, listing, isFormer };
}
