/** How far the archive reaches. It is the only witness of what nodes did that can't be asked. */
import type { ArchivedSegment } from "@quorate/backup/archive-listing.ts";
import { areInOneEra } from "@quorate/backup/histories.ts";
import { nodeRepository } from "@quorate/backup/node-repositories.ts";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { timelineOf } from "@quorate/backup/wal-archive.ts";
import { repositoryChoices } from "@quorate/config/backup-config.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { eraOf } from "@quorate/consensus";

/** `term` is the highest one that has got its quorum, or 0 in an empty archive. */
export type ArchiveEnd = { readonly term: number; readonly last: ArchivedSegment | undefined };

const usualTimeoutMs = 20_000;
const empty: ArchiveEnd = { term: 0, last: undefined };

/**
 * Returns "none" if the cluster has no archive, and "unknown" if it can't be read. Of two archives, the one that
 * answers and reaches further counts.
 */
export async function archiveEnd(
  config: SidecarConfig,
  systemIdentifier: string | null,
  timeoutMs = usualTimeoutMs,
): Promise<ArchiveEnd | "none" | "unknown"> {
  const signal = AbortSignal.timeout(timeoutMs);
  const all = repositoryChoices.flatMap((choice) => nodeRepository(config, choice, signal) ?? []);
  const ends = await Promise.all(all.map(({ pgbackrest }) => endIn(pgbackrest, systemIdentifier)));
  const nameOf = ({ last }: ArchiveEnd): string => last?.name ?? "";
  const known = ends
    .filter((end) => end !== "unknown")
    .sort((a, b) => b.term - a.term || nameOf(b).localeCompare(nameOf(a)));
  // An empty archive may be new, and says nothing about the one that can't be read.
  return all.length === 0
    ? "none"
    : known[0]?.term === 0 && known.length < all.length
      ? "unknown"
      : (known[0] ?? "unknown");
}

async function endIn(
  pgbackrest: Pgbackrest,
  systemIdentifier: string | null,
): Promise<ArchiveEnd | "unknown"> {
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
      (highest, each) => (each.name > (highest?.name ?? "") ? each : highest),
      undefined,
    );
    const term = [...histories, last?.name ?? "0"].reduce(
      (highest, name) => Math.max(highest, timelineOf(name)),
      0,
    );
    return { term, last };
  } catch {
    return "unknown";
  }
}

/** Whether the archive's newest history is that of this term's era. Until the era has archived a segment, it isn't. */
export async function archiveReaches(
  config: SidecarConfig,
  systemIdentifier: string | null,
  term: number,
): Promise<boolean> {
  if (eraOf(term) === 0) {
    return true;
  }
  // Nodes are made from the first repository.
  const first = nodeRepository(config, "first", AbortSignal.timeout(usualTimeoutMs));
  const end = first && (await endIn(first.pgbackrest, systemIdentifier));
  return typeof end === "object" && areInOneEra(term, timelineOf(end.last?.name ?? "0"));
}
