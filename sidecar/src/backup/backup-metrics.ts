/** Backups in /metrics; the names are documented in docs/metrics.md. */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import { lsnOf } from "@quorate/backup/wal-archive.ts";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import { Gauge, type Registry } from "prom-client";

/** A time in the future counts as unknown, because no alert on an age could fire until then. */
const seconds = (at: string | null | undefined): number =>
  at === null || at === undefined || isInFuture(Date.parse(at), Date.now()) ? 0 : Date.parse(at) / 1000;

export function registerBackupMetrics(
  registry: Registry,
  report: () => BackupReport,
  isKeyUnsaved: () => boolean = () => false,
): void {
  const registers = [registry];
  const values: readonly (readonly [string, string, (report: BackupReport) => number])[] = [
    ["quorate_backups", "Sound backups in the repository", (r) => r.repository?.count ?? 0],
    [
      "quorate_backups_damaged",
      "Backups in the repository that have damaged pages or have failed a verification",
      (r) => r.repository?.damaged ?? 0,
    ],
    [
      "quorate_backup_found_damage",
      "1 while this node raises the alarm backup_damaged",
      (r) => Number(r.alarms.some(({ code }) => code === "backup_damaged")),
    ],
    [
      "quorate_backup_newest_timestamp_seconds",
      "When the newest sound backup ended; 0: there is none",
      (r) => seconds(r.repository?.newest?.stoppedAt),
    ],
    [
      "quorate_backup_oldest_timestamp_seconds",
      "Oldest moment that can be restored; 0: none",
      (r) => seconds(r.repository?.oldest?.stoppedAt),
    ],
    [
      "quorate_backup_running",
      "1 while this node makes or tests a backup",
      (r) => Number(Boolean(r.running ?? r.second?.running)),
    ],
    [
      "quorate_backup_last_attempt_ok",
      "1 if this node's last attempt at a backup succeeded, 0 if not, -1 if there was none",
      (r) => (r.lastRun === null ? -1 : Number(r.lastRun.ok)),
    ],
    [
      "quorate_restore_test_ok",
      "1 if this node's last restore test succeeded, 0 if not, -1 if there was none",
      (r) => (r.restoreTest === null ? -1 : Number(r.restoreTest.ok)),
    ],
    [
      "quorate_verify_ok",
      "1 if this node's last verification of the repository found nothing, 0 if it did, -1 if there was none",
      (r) => (r.verify === null ? -1 : Number(r.verify.ok)),
    ],
    [
      "quorate_archive_waiting_bytes",
      "WAL that waits to be archived, on the leader",
      (r) => r.archive?.waitingBytes ?? 0,
    ],
    [
      "quorate_archive_last_timestamp_seconds",
      "When WAL was archived last, on the leader; 0: elsewhere",
      (r) => seconds(r.archive?.lastArchivedAt),
    ],
    [
      "quorate_restorable_timestamp_seconds",
      "Every commit that was acknowledged before this moment can be restored, on the leader; 0: unknown",
      (r) => seconds(r.archive?.restorable?.at),
    ],
    [
      "quorate_restorable_lsn_bytes",
      "Every commit up to this LSN can be restored, on the leader; 0: unknown",
      (r) => Number(lsnOf(r.archive?.restorable?.lsn ?? "0/0")),
    ],
  ];
  const ofSecond: typeof values = [
    [
      "quorate_second_backup_newest_timestamp_seconds",
      "When the newest sound backup in the second repository ended; 0: there is none",
      (r) => seconds(r.second?.repository?.newest?.stoppedAt),
    ],
    [
      "quorate_second_archive_waiting_bytes",
      "WAL that waits for the second repository, on the leader",
      (r) => r.second?.archive?.waitingBytes ?? 0,
    ],
    [
      "quorate_second_restorable_timestamp_seconds",
      "Every commit that was acknowledged before this moment can be restored from the second repository, on the leader; 0: unknown",
      (r) => seconds(r.second?.archive?.restorable?.at),
    ],
  ];
  const gauges = [...values, ...ofSecond].map(([name, help, value]) => ({
    gauge: new Gauge({ name, help, registers }),
    value,
  }));
  const alarms = new Gauge({
    name: "quorate_backup_alarm",
    help: "1 for each alarm that is raised, by its code",
    labelNames: ["code"],
    registers,
  });
  // The first gauge's `collect` sets all of them, so that a scrape needs only one report.
  const first = gauges[0];
  if (first === undefined) {
    return;
  }
  Object.assign(first.gauge, {
    collect: () => {
      const now = report();
      for (const { gauge, value } of gauges) {
        gauge.set(value(now));
      }
      alarms.reset();
      for (const { code } of now.alarms) {
        alarms.set({ code }, 1);
      }
      // It isn't in the report, because an alarm there tells other nodes that the repository doesn't work.
      if (isKeyUnsaved()) {
        alarms.set({ code: "key_unsaved" }, 1);
      }
    },
  });
}
