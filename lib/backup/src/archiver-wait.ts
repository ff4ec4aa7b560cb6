/**
 * Waits until a leader's archiver is done with a segment.
 *
 * pg_stat_archiver.last_archived_wal can't tell that, because it goes backwards: a repair pushes older segments, and a
 * backup's history file is named after the segment in which the backup began. So we look at the segment's own mark.
 */
import { poll } from "@quorate/common";
import { backupErrors } from "./error-codes.ts";

/** Runs a query as a superuser on the leader that has written the segment. */
type Query = (sql: string, values: string[]) => Promise<Record<string, unknown>[]>;

type WaitOptions = {
  readonly what: string;
  /** Of time in which nothing is archived. */
  readonly timeoutMs: number;
  readonly signal?: AbortSignal;
};

/** The position is read before the marks, because a segment gets its mark before the flushed position leaves it. */
const stateSql = `select case when not pg_is_in_recovery() then pg_walfile_name(pg_current_wal_flush_lsn()) end as current,
    (pg_stat_file('pg_wal/archive_status/' || $1 || '.ready', true)).size is not null as waits,
    (pg_stat_file('pg_wal/archive_status/damaged/' || $1, true)).size is not null as damaged,
    current_setting('archive_mode') <> 'off' as archives, last_archived_wal, archived_count
  from pg_stat_archiver`;

/** Returns undefined if the archiver is done with the segment. */
function obstacleIn(state: Record<string, unknown>, segment: string): string | undefined {
  const { current, waits, damaged, archives, last_archived_wal: last } = state;
  // After a change of the timeline, a segment also loses its mark if it is no longer part of the history.
  if (typeof current !== "string" || current.slice(0, 8) !== segment.slice(0, 8)) {
    throw backupErrors.error("archive_failed", `the leader changed before ${segment} was archived`);
  }
  if (archives !== true) {
    return "archiving is off";
  }
  if (current <= segment) {
    return "the segment is still being written";
  }
  if (waits === true) {
    return `the segment waits for the archiver, whose last file was ${last ?? "none"}`;
  }
  // It may never be repaired, so the wait ends when the archiver has gone on without it.
  return damaged === true && String(last ?? "") < segment ? "the segment is damaged" : undefined;
}

/** A segment may have been dropped or left out, so a caller that relies on it must also look into the repository. */
export async function waitForArchiver(query: Query, segment: string, options: WaitOptions): Promise<void> {
  let archived = 0;
  let obstacle: string | undefined;
  const isDone = async (): Promise<boolean> => {
    const [state = {}] = await query(stateSql, [segment]);
    archived = Number(state["archived_count"]);
    obstacle = obstacleIn(state, segment);
    return obstacle === undefined;
  };
  await poll(isDone, { ...options, progress: () => archived, seen: () => obstacle ?? "" });
}
