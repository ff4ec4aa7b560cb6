/** How often an idle node looks at its peers, its archive and the repository. Pure. */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { NodeStatus } from "@quorate/proto";

/** A node rests after this long without a change, and then looks at this interval. Must exceed `infoIntervalMs`. */
export const restMs = 35_000;

export class Rest {
  #state = "";
  #changedAtMs = 0;
  #lookedAtMs = 0;

  /** Is it time to look? If so, the look counts as taken. */
  wakes(status: NodeStatus, report: BackupReport, workDue: boolean, nowMs: number): boolean {
    const state = `${status.postgres} ${status.state} ${status.term} ${status.flushedLsn}`;
    const { running, repository, archive, alarms } = report;
    const works = workDue || running !== null || (archive?.waitingSegments ?? 0) > 0;
    const troubled = repository === null || alarms.length > 0;
    if (state !== this.#state || works || troubled || nowMs < this.#lookedAtMs) {
      this.#state = state;
      this.#changedAtMs = nowMs;
    }
    if (nowMs - this.#changedAtMs > restMs && nowMs - this.#lookedAtMs < restMs) {
      return false;
    }
    this.#lookedAtMs = nowMs;
    return true;
  }
}
