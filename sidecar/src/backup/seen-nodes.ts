/** Derives from the other nodes' statuses whose turn it is, and how a backup reaches them. It is pure. */
import { type BackupReport, readReport, reportOf } from "@quorate/backup/backup-report.ts";
import type { RepositoryRole } from "@quorate/backup/pgbackrest-conf.ts";
import { placeOf } from "@quorate/backup/place.ts";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import { replayDelayOf } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { type Gap, reportedGap } from "./archive-gap.ts";
import type { SeenNode } from "./backup-turn.ts";

/** This node, all nodes in its ruleset, and the observers that the leader sees. */
export function seenNodes(
  own: NodeStatus,
  others: readonly NodeStatus[],
  /** This is true if the repository is on one node's disk. */
  exclusive: boolean,
): SeenNode[] {
  const all = [own, ...others.filter(({ node }) => node !== own.node)];
  const leader = all
    .filter(({ state }) => state === "leader")
    .reduce<NodeStatus | undefined>(
      (best, each) => (best === undefined || each.term > best.term ? each : best),
      undefined,
    );
  if (leader === undefined) {
    return [];
  }
  const cohort = cohortOf(leader);
  const known: SeenNode[] = all.map((each) => {
    const report = readReport(each.backup);
    const role = each.node === leader.node ? "leader" : cohort.has(each.node) ? "follower" : "observer";
    const busy = report?.running?.what.endsWith(" backup") === true;
    return {
      id: each.node,
      role,
      able: report?.place.backsUp === true,
      healthy:
        report !== null &&
        (role === "leader" ||
          (streamsFrom(each, leader) &&
            placeOf(leader, { host: each.host, tls: report.place.tlsPort !== null }) !== null)),
      busy,
      checks: busy ? undefined : report?.running?.what,
      failedAtMs: failedAtMsOf(report?.lastRun ?? null),
      hasBadPages: report?.alarms.some(({ code }) => code === "backup_damaged") === true,
    };
  });
  const strangers = leader.followers
    .filter(({ node }) => !all.some((each) => each.node === node) && !cohort.has(node))
    .map(
      ({ node }): SeenNode => ({
        id: node,
        role: "observer",
        able: !exclusive,
        healthy: true,
        busy: false,
        failedAtMs: null,
      }),
    );
  // A backup from a delayed node would wait for the delay.
  return [...known, ...strangers].map((each) =>
    replayDelayOf(own, each.id) > 0 ? { ...each, healthy: false } : each,
  );
}

/**
 * While backups are added or moved, a node that archives elsewhere, or not yet, takes no part in this node's backups.
 */
export function asSeenFrom(repositoryId: string | undefined, status: NodeStatus): NodeStatus {
  const report = readReport(status.backup);
  const { backup: _, ...without } = status;
  return report === null || (report.repositoryId === repositoryId && report.archives !== false)
    ? status
    : without;
}

/** With an older pgBackRest, a backup into another repository holds a lock on the leader. */
export function backsUpElsewhere(role: RepositoryRole, nodes: readonly NodeStatus[]): boolean {
  const other = role === "first" ? "second" : "first";
  return nodes.some(({ backup }) => reportOf(other, readReport(backup))?.running?.what.endsWith(" backup"));
}

/** A damaged backup is in the repository, where it tells whose files it has, and when to try again. */
function failedAtMsOf(run: BackupReport["lastRun"]): number | null {
  return run === null || run.ok || run.problem?.code === "backup_damaged" ? null : Date.parse(run.at);
}

export function takesTurns(own: NodeStatus, others: readonly NodeStatus[], exclusive: boolean): boolean {
  return seenNodes(own, others, exclusive).some(
    ({ id, healthy, able }) => id === own.node && healthy && able,
  );
}

/**
 * Returns another node that sees backups in its repository. If the repository is empty here, it must then be another
 * place, or not mounted.
 */
export function whoSeesBackups(own: string, others: readonly NodeStatus[]): string | null {
  const seer = others.find(({ node, backup }) => {
    const { count = 0, damaged = 0 } = readReport(backup)?.repository ?? {};
    return node !== own && count + damaged > 0;
  });
  return seer?.node ?? null;
}

/** The gap of the archive, of which only the leader knows. */
export function gapOfLeader(others: readonly NodeStatus[]): Gap | null {
  for (const { state, backup } of others) {
    const gap = state === "leader" ? reportedGap(readReport(backup)) : null;
    if (gap !== null) {
      return gap;
    }
  }
  return null;
}

/** A leader reads its repository more often than this, unless the repository hangs. */
const leaderLookMs = 900_000;

/**
 * Returns how far the leader's clock is ahead of ours, which may be negative, or undefined if no leader reports it.
 * The only evidence is the time at which the leader last read the repository, so a clock that may be right counts as
 * right.
 */
export function leaderAheadMs(others: readonly NodeStatus[], nowMs: number): number | undefined {
  const [leader] = others.filter(({ state }) => state === "leader").sort((a, b) => b.term - a.term);
  const seenAt = readReport(leader?.backup)?.repository?.seenAt;
  const aheadMs = seenAt === undefined ? undefined : Date.parse(seenAt) - nowMs;
  return aheadMs !== undefined && aheadMs < 0 && aheadMs > -leaderLookMs ? 0 : aheadMs;
}

/** When the newest backup ended that any other node has seen in the repository. */
export function newestSeenMs(others: readonly NodeStatus[]): number {
  const ends = others.map(({ backup }) => readReport(backup)?.repository?.newest?.stoppedAt);
  return Math.max(...ends.map((at) => (at === undefined ? Number.NEGATIVE_INFINITY : Date.parse(at))));
}

export function streamsFrom(node: NodeStatus, leader: NodeStatus): boolean {
  return (
    node.node !== leader.node &&
    node.leader === leader.node &&
    node.receiver?.state === "streaming" &&
    node.term === leader.term
  );
}

function cohortOf(leader: NodeStatus): ReadonlySet<string> {
  try {
    const { cohort } = JSON.parse(leader.ruleset?.text ?? "{}") as { cohort?: { id: string }[] };
    return new Set((cohort ?? []).map(({ id }) => id));
  } catch {
    return new Set();
  }
}

/** The newest run of a task on any node, except on one whose clock is ahead. */
export function newestRun(
  task: "restoreTest" | "verify",
  own: BackupReport["verify"],
  seen: readonly NodeStatus[],
  nowMs: number = Number.POSITIVE_INFINITY,
): BackupReport["verify"] {
  return seen
    .map(({ backup }) => readReport(backup)?.[task] ?? null)
    .filter((run) => run === null || !isInFuture(Date.parse(run.at), nowMs))
    .reduce((best, run) => (best === null || (run !== null && run.at > best.at) ? run : best), own);
}
