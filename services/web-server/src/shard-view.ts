/** Pure: the picture of `quorate status`, as the page gets it. */

import { type BackupPicture, formatBackupPicture } from "@quorate/backup/backup-report.ts";
import { hostPort } from "@quorate/common";
import {
  canFulfil,
  changeProblem,
  failedChecks,
  isChecked,
  marginOf,
  type NodeId,
  type Ruleset,
} from "@quorate/consensus";
import { nodeId, parseLsn } from "@quorate/consensus/types.ts";
import type { Finding } from "@quorate/control/insight/live-types.ts";
import { shardFindings } from "@quorate/control/insight/status-findings.ts";
import {
  ableNodes,
  adviceOn,
  hindrancesOf,
  isLeaderUnknown,
  isSuspended,
} from "@quorate/control/status/advice.ts";
import { type ClusterPicture, noteOf } from "@quorate/control/status/cluster-status.ts";
import { pauseAlarms } from "@quorate/control/status/leadership-advice.ts";
import { slotAlarms } from "@quorate/control/status/slot-advice.ts";
import { standbyAlarms } from "@quorate/control/status/standby.ts";
import {
  failingClientLines,
  failingKindOf,
  isRefusingClients,
  stuckClientLines,
  stuckWriterLines,
} from "@quorate/control/status/warning-advice.ts";
import type { NodeStatus } from "@quorate/proto";
import { refusesWrites } from "@quorate/proto";
import type { Margin, ShardView, Writes } from "@quorate/web/api.ts";

export type Seen = {
  readonly picture: ClusterPicture;
  readonly ruleset: Ruleset | undefined;
  /** As the leader has them. */
  readonly followers: readonly Pick<NodeStatus["followers"][number], "node" | "ignored" | "replyAgeMs">[];
  readonly hold: string | null;
};

const unexplained =
  'Enough nodes answer, but none leads them. "quorate explain" says why. If no orchestrator answers, run "quorate failover".';

const silentMs = 3_000;
/** A failover that takes longer is an outage. */
const regroupMs = 10_000;

/** Why a leader completes no write, whoever it hears. `stalledMs`: how long commits have waited with no progress. */
export function holdOf(leader: NodeStatus | undefined, stalledMs: number): string | null {
  if (leader === undefined) {
    return null;
  }
  const { node, quiesced, diskStuckMs } = leader;
  if (diskStuckMs >= silentMs) {
    return `The disk of ${node} takes no writes. Check its machine.`;
  }
  if (quiesced) {
    return `${node} holds new transactions for a switchover or an upgrade.`;
  }
  return stalledMs >= silentMs
    ? `Commits on ${node} wait for other nodes. "quorate status" shows how far each has come.`
    : null;
}

/** The leader knows that better than we do: Postgres acknowledges without its sidecar. */
const acknowledging = ({ followers }: Seen): NodeId[] =>
  followers
    .filter(({ ignored, replyAgeMs }) => ignored === null && replyAgeMs < silentMs)
    .map(({ node }) => node);

/** A node whose sidecar is silent can't help in a failover. */
export function workingOf(seen: Seen): Set<NodeId> {
  const { picture } = seen;
  const heard = new Set([picture.leader, ...acknowledging(seen)]);
  return new Set([...ableNodes(picture)].filter((id) => picture.leader !== null && heard.has(id)));
}

/** By the rules and by the nodes' checks. */
export function provenMargin(seen: Seen): Margin | null {
  const { picture, ruleset } = seen;
  if (ruleset === undefined || picture.leader === null) {
    return null;
  }
  const working = workingOf(seen);
  const nodes = picture.nodes.filter(({ id }) => working.has(nodeId(id)));
  const margin = marginOf(
    ruleset,
    nodeId(picture.leader),
    working,
    new Map(nodes.map((node) => [node.id, node])),
  );
  const unchecked = nodes.filter((node) => !isChecked(node)).map(({ id }) => id);
  return unchecked.length === 0 ? margin : { ...margin, unchecked };
}

/** `stoppedForMs`: since the answer was last "yes". */
export function writesOf(seen: Seen, stoppedForMs: number): Writes {
  const { picture, ruleset } = seen;
  const leader = picture.nodes.find(({ role }) => role === "leader");
  const rule = leader && ruleset?.leaders.get(nodeId(leader.id));
  if (
    leader !== undefined &&
    (leader.diskFull !== null || refusesWrites(leader.disk) || isRefusingClients(leader))
  ) {
    return "no";
  }
  if (rule && !leader.frozen && canFulfil(rule, new Set([nodeId(leader.id), ...acknowledging(seen)]))) {
    const held = stoppedForMs < regroupMs ? "waiting" : "no";
    const free = stuckWriterLines(picture).length === 0 ? "yes" : "stuck";
    return seen.hold === null ? free : held;
  }
  if (isLeaderUnknown(picture)) {
    return "unknown";
  }
  const left = ableNodes({ ...picture, leader: null });
  const canElect = ruleset !== undefined && changeProblem([ruleset], left) === null;
  if (canElect && isSuspended(picture)) {
    return "suspended";
  }
  if (canElect && stoppedForMs < regroupMs) {
    return "waiting";
  }
  // A leader that is cut off with us doesn't know whether the others have replaced it.
  return isLeaderUnknown({ ...picture, leader: null }) ? "unknown" : "no";
}

const gapText = (gap: string): string => `The archive has a gap at ${gap}: not every moment can be restored.`;

/** A gap that is still open has an alarm. */
function findingsOf(picture: ClusterPicture, alarms: readonly string[]): Finding[] {
  const seen = {
    ...picture,
    suspended: isSuspended(picture),
    alarms: [...alarms, ...standbyAlarms(picture)],
    warnings: [],
  };
  const gap = picture.backup?.archive?.oldGap;
  const old = { severity: "notice", check: "status", cause: null, command: "quorate status" } as const;
  return [...shardFindings(seen, { separator: "\n" }), ...(gap ? [{ ...old, summary: gapText(gap) }] : [])];
}

function backupView(backup: BackupPicture, nowMs: number): ShardView["backup"] {
  const { count, last, restorable, alarms, archive } = backup;
  const gap = archive?.gap ?? archive?.oldGap;
  return {
    count,
    lastAt: last?.stoppedAt ?? null,
    restorableFrom: restorable?.from ?? null,
    restorableTo: restorable?.to ?? null,
    problems: [...alarms.map(({ message, todo }) => `${message}; ${todo}`), ...(gap ? [gapText(gap)] : [])],
    lines: formatBackupPicture({ ...backup, alarms: [] }, nowMs),
  };
}

export function shardView(seen: Seen, writes: Writes, margin: Margin | null, nowMs: number): ShardView {
  const { picture } = seen;
  const { cluster, leader, term, ruleset, backup } = picture;
  const working = workingOf(seen);
  const end = parseLsn(picture.commitLsn ?? "");
  // The verdict knows more than the picture: the alarms must not contradict it.
  const hindrances = hindrancesOf(picture, ["yes", "waiting", "stuck"].includes(writes) || undefined);
  const failing = failingKindOf(picture);
  const isExplained =
    hindrances.length > 0 || picture.nodes.some((node) => node.id === leader && isRefusingClients(node));
  const alarms = [
    ...failingClientLines(picture),
    ...(writes === "no" && !isExplained ? [seen.hold ?? unexplained] : hindrances),
    ...stuckWriterLines(picture),
    ...stuckClientLines(picture),
    ...pauseAlarms(picture),
    ...slotAlarms(picture),
  ];
  return {
    name: cluster,
    writes,
    ...(failing && { failing }),
    margin,
    leader,
    term,
    policy: ruleset?.policy ?? null,
    alarms,
    advice: adviceOn(picture).filter((line) => line !== ""),
    findings: findingsOf(picture, alarms),
    nodes: picture.nodes.map((node) => {
      const { id, zone, role } = node;
      const reached = node.replayDelaySeconds === undefined ? node.appliedLsn : node.flushedLsn;
      const applied = node.streaming ? parseLsn(reached ?? "") : null;
      const works = working.has(nodeId(id)) && !node.frozen && node.refusesSessions !== true;
      const note = node.problem === null ? noteOf(node) : "its sidecar doesn't answer";
      return {
        id,
        zone,
        role,
        works,
        failedChecks: failedChecks(node).map(({ name }) => name),
        ...((node.diskFull !== null || node.disk?.level === "short") && { lacksRoom: true as const }),
        address: hostPort(node.host, node.poolerPort ?? node.port),
        mayLead: ruleset?.leaders[id] !== undefined,
        stopped: node.operatorStopped,
        lagBytes: end === null || applied === null ? null : Math.max(0, Number(end - applied)),
        ...(node.replayDelaySeconds !== undefined && { delaySeconds: node.replayDelaySeconds }),
        note: note === "streaming" && !works && leader !== null ? "the leader doesn't hear it" : note,
      };
    }),
    backup: backup && backupView(backup, nowMs),
  };
}
