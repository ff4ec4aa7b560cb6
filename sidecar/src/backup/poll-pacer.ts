/**
 * Decides how often a node checks its peers, its archive and the repository, so that an idle node does little. It is
 * pure.
 */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { NodeStatus } from "@quorate/proto";

/** After this long without a change, the node checks only at this interval. It must exceed `infoIntervalMs`. */
export const restMs = 35_000;

/** Under load, a node that has nothing to do asks its peers this often. */
export const loadedMs = 10_000;

/** `archive` checks only the leader's own WAL, for which no other node has to be asked. */
export type Look = "nothing" | "archive" | "all";

/** `duty` means that a backup or a check is due. `commits` means that a segment with commits isn't archived yet. */
export type Waiting = { readonly duty: boolean; readonly commits: boolean };

export class PollPacer {
  #role = "";
  #lsn: NodeStatus["flushedLsn"] = null;
  /**
   * These are the last times at which there was a reason to check everything, and at which WAL was written or waited.
   */
  #stirredAtMs = 0;
  #loadedAtMs = 0;
  #lookedAtMs = 0;

  /** Returns what has to be checked now, and assumes that the caller does so. */
  wakes(status: NodeStatus, report: BackupReport, waiting: Waiting, nowMs: number): Look {
    const role = `${status.postgres} ${status.state} ${status.term}`;
    const { running, repository, archive, alarms } = report;
    const troubled = repository === null || alarms.length > 0;
    if (role !== this.#role || waiting.duty || running !== null || troubled || nowMs < this.#lookedAtMs) {
      this.#role = role;
      this.#stirredAtMs = nowMs;
      this.#loadedAtMs = Math.min(this.#loadedAtMs, nowMs);
    }
    if (status.flushedLsn !== this.#lsn || waiting.commits || (archive?.waitingSegments ?? 0) > 0) {
      this.#lsn = status.flushedLsn;
      this.#loadedAtMs = nowMs;
    }
    const isLoaded = nowMs - this.#loadedAtMs <= restMs;
    if (nowMs - this.#stirredAtMs <= restMs || nowMs - this.#lookedAtMs >= (isLoaded ? loadedMs : restMs)) {
      this.#lookedAtMs = nowMs;
      return "all";
    }
    return isLoaded && status.state === "leader" ? "archive" : "nothing";
  }
}
