/** How far the archive reaches. It is the only witness of what nodes did that can't be asked. */
import type { ArchivedSegment } from "@quorate/backup/archive-listing.ts";
import { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { timelineOf } from "@quorate/backup/wal-archive.ts";
import { postgresUser } from "@quorate/common";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { eraOf, isOfLaterEra } from "@quorate/consensus";

/** `term`: the highest that has got its quorum; 0 in an empty archive. */
export type ArchiveEnd = { readonly term: number; readonly last: ArchivedSegment | undefined };

const empty: ArchiveEnd = { term: 0, last: undefined };

/** "none": the cluster has no archive. "unknown": it can't be read. */
export async function archiveEnd(
  config: SidecarConfig,
  systemIdentifier: string | null,
  timeoutMs = 20_000,
): Promise<ArchiveEnd | "none" | "unknown"> {
  const { backup, host, dir } = config;
  if (backup === undefined) {
    return "none";
  }
  const pgbackrest = new Pgbackrest({
    stanza: backup.stanza ?? config.cluster,
    paths: backupPaths(dir, backup, host),
    owner: postgresUser(config.postgres.osUser),
    signal: AbortSignal.timeout(timeoutMs),
    config: backup,
    host,
  });
  try {
    const info = await pgbackrest.info();
    if (info.kind !== "ok") {
      return info.kind === "absent" ? empty : "unknown";
    }
    // After a major upgrade it may still be the former cluster's.
    if (info.archiveId === null || info.systemIdentifier !== systemIdentifier) {
      return empty;
    }
    const { segments, histories } = await pgbackrest.listArchive(info.archiveId, (all) => all.slice(-1));
    const last = segments.reduce<ArchivedSegment | undefined>(
      (most, each) => (each.name > (most?.name ?? "") ? each : most),
      undefined,
    );
    const term = [...histories, last?.name ?? "0"].reduce(
      (most, name) => Math.max(most, timelineOf(name)),
      0,
    );
    return { term, last };
  } catch {
    return "unknown";
  }
}

/** Until an era has archived a segment, the archive leads along the history before it, perhaps beyond the fork. */
export async function archiveReaches(
  config: SidecarConfig,
  systemIdentifier: string | null,
  term: number,
): Promise<boolean> {
  if (eraOf(term) === 0) {
    return true;
  }
  const end = await archiveEnd(config, systemIdentifier);
  return typeof end === "object" && !isOfLaterEra(term, timelineOf(end.last?.name ?? "0"));
}
