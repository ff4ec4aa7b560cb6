/** What a person must know about one cluster of a fleet, awake or not. Pure. */
import { backupPicture, readReport } from "@quorate/backup/backup-report.ts";
import { changeProblem, failedChecks, hasBadPages, parseRuleset, pauseLeftMs } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";

export type Trouble =
  | "no_writes"
  | "node_missing"
  | "disk_full"
  | "disk_low"
  | "bad_pages"
  | "check_failed"
  | "failover_paused"
  | "backup_alarm"
  | "no_backup"
  | "not_restorable";

export type Seen = {
  /** How many nodes the map lists. */
  readonly nodes: number;
  /** These are the statuses of the nodes that answer. */
  readonly statuses: readonly NodeStatus[];
  /** Its orchestrator knows no reason why it couldn't write. */
  readonly isHealthy: boolean;
};

const restorableWithinMs = 300_000;

/** Whether those that answer could elect a leader, by the newest ruleset that they know. */
function canWake(statuses: readonly NodeStatus[], nodes: number): boolean {
  const able = new Set(statuses.filter(({ operatorStopped }) => !operatorStopped).map(({ node }) => node));
  const [newest] = statuses.flatMap(({ ruleset }) => ruleset ?? []).sort((a, b) => b.version - a.version);
  const parsed = parseRuleset(newest?.text ?? "");
  return parsed.ok ? changeProblem([parsed.ruleset], able) === null : able.size > nodes / 2;
}

export function troublesOf({ nodes, statuses, isHealthy }: Seen, nowMs: number): Trouble[] {
  const leader = statuses.filter(({ state }) => state === "leader").sort((a, b) => b.term - a.term)[0];
  const sleeps = statuses.every(({ sleep }) => sleep === "suspended");
  const working =
    leader === undefined ? statuses.length : Math.min(statuses.length, leader.followers.length + 1);
  const backups = backupPicture(statuses.map(({ node, backup }) => ({ node, report: readReport(backup) })));
  const restorableTo = backups?.restorable?.to;
  const found: Record<Trouble, boolean> = {
    no_writes: !isHealthy || (sleeps ? !canWake(statuses, nodes) : leader === undefined),
    node_missing: working < nodes,
    disk_full: statuses.some(({ diskFull, disk }) => diskFull !== null || disk?.level === "short"),
    disk_low: statuses.some(({ disk }) => disk?.level === "low" || disk?.level === "scarce"),
    bad_pages: statuses.some(hasBadPages),
    check_failed: statuses.some((status) => failedChecks(status).length > 0),
    failover_paused: pauseLeftMs(statuses) > 0,
    backup_alarm: (backups?.alarms.length ?? 0) > 0,
    no_backup: leader !== undefined && backups?.count === 0,
    // A leader that has never reached the repository knows no restorable commit.
    not_restorable:
      leader !== undefined &&
      backups !== null &&
      (restorableTo ? nowMs - Date.parse(restorableTo) > restorableWithinMs : backups.alarms.length > 0),
  };
  return (Object.keys(found) as Trouble[]).filter((kind) => found[kind]);
}
