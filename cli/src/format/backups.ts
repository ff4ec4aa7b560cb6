/** For people: the backups of one shard, and the restore points of all. */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { describeDamage } from "@quorate/backup/bad-pages.ts";
import { timelineOf } from "@quorate/backup/wal-archive.ts";
import type { Result } from "@quorate/control/operations/index.ts";
import { listedPoints, type ShownPoint } from "@quorate/control/shards/backup.ts";
import type { ReplyOf } from "@quorate/proto/management.ts";
import type { Found } from "./terminal.ts";

type Backups = Readonly<ReplyOf<"listBackups">>;

export function printBackups(backups: Backups): void {
  if (backups.length === 0) {
    console.log("no backup yet");
  }
  const areMixed = new Set(backups.map(({ major }) => major)).size > 1;
  for (const backup of backups) {
    const { label, major, type, stoppedAtMs, databaseBytes, repositoryBytes, lsnStop, damaged } = backup;
    console.log(
      `${label.padEnd(34)} ${type.padEnd(4)} ${new Date(stoppedAtMs).toISOString().slice(0, 19)}Z ` +
        `${formatBytes(databaseBytes).padStart(8)} ${formatBytes(repositoryBytes).padStart(8)} ${lsnStop}` +
        (areMixed ? ` PostgreSQL ${major}` : "") +
        (backup.abandoned === true ? " ABANDONED" : "") +
        (damaged ? (backup.broken === undefined ? " DAMAGED PAGES" : " BROKEN") : ""),
    );
    if (backup.abandoned === true) {
      console.log(
        `  a recovery or a promotion continued without its last commits, so it restores only the former history (timeline ${timelineOf(backup.walStop ?? "")})`,
      );
    }
    if (damaged) {
      console.log(`  it ${describeDamage(backup)}`);
    }
  }
}

function printPoints(points: readonly ShownPoint[]): void {
  const lines = points.map(
    ({ name, at, recoveredSince }) =>
      `${name}  ${at.slice(0, 19)}Z${recoveredSince === undefined ? "" : `  before a recovery or a promotion of ${recoveredSince.join(", ")}`}`,
  );
  console.log(
    lines.length > 0
      ? lines.join("\n")
      : 'no restore point of all shards yet: "quorate status" says why, and "quorate backup now" makes one',
  );
  if (points.length >= listedPoints) {
    console.error('There may be earlier points that are not shown: "quorate restore --to-time" finds them.');
  }
  console.error("Add --shard for the backups of one shard.");
}

export function printList(list: Result<"backup list">, { isAllShards }: Found): void {
  if (isAllShards) {
    printPoints(list as readonly ShownPoint[]);
  } else {
    printBackups(list as Backups);
  }
}
