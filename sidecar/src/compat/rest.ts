/** The predecessor of `PollPacer` in release 0.2, which only says whether it is time for a check. */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { NodeStatus } from "@quorate/proto";
import { PollPacer } from "../backup/poll-pacer.ts";

export { restMs } from "../backup/poll-pacer.ts";

export class Rest {
  readonly #pacer = new PollPacer();
  #lsn: NodeStatus["flushedLsn"] = null;

  /** Unlike the pacer, this takes any new or waiting WAL as a reason to check everything. */
  wakes(status: NodeStatus, report: BackupReport, workDue: boolean, nowMs: number): boolean {
    const duty = workDue || status.flushedLsn !== this.#lsn || (report.archive?.waitingSegments ?? 0) > 0;
    this.#lsn = status.flushedLsn;
    return this.#pacer.wakes(status, report, { duty, commits: false }, nowMs) === "all";
  }
}
