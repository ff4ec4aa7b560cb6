/** Pure: what the nodes say about themselves becomes one picture of the cluster, for people and for --json. */

import {
  type BackupPicture,
  backupPicture,
  formatBackupPicture,
  formatBytes,
  readReport,
} from "@quorate/backup/backup-report.ts";
import { type Condition, formatDuration } from "@quorate/common";
import type { Check, Delays } from "@quorate/consensus";
import { whyNoSessions } from "@quorate/consensus/checks.ts";
import { failedElections, termsOf } from "@quorate/consensus/era-witnesses.ts";
import { replayDelayOf } from "@quorate/consensus/leadership.ts";
import { isCounted } from "@quorate/consensus/node-status.ts";
import { formatLsn } from "@quorate/consensus/types.ts";
import { type Aside, lagSecondsOf, type NodeStatus, type NodeWarning } from "@quorate/proto";
import { adviceOn, alarmsOn, isLeaderUnknown, isSuspended } from "./advice.ts";
import { checkNote } from "./check-advice.ts";
import { type LeadershipPicture, leadershipPicture, sayPreference } from "./leadership-advice.ts";
import { slotTable } from "./slot-advice.ts";
import { type StandbyPicture, standbyLines, standbyPicture } from "./standby.ts";

/** A node as the files know it, with what its sidecar answered (undefined: it didn't). */
export type Sighting = {
  readonly id: string;
  readonly zone: string;
  readonly host: string;
  readonly port: number;
  readonly poolerPort?: number;
  readonly status: NodeStatus | undefined;
  readonly problem?: string;
  readonly condition?: Condition;
  /** Of a node whose sidecar doesn't answer, if that can be seen from here. */
  readonly diskFull?: string | null;
  /** Its sidecar doesn't answer in time, but its port accepts connections. */
  readonly sidecarHangs?: true;
};

export type NodePicture = {
  readonly id: string;
  readonly zone: string;
  readonly region: string | null;
  /** leader | candidate | follower | fenced | observer | suspended | waking | down | unknown */
  readonly role: string;
  readonly term: number | null;
  readonly promisedTerm: number | null;
  readonly postgres: string;
  readonly state: string | null;
  readonly pid: number | null;
  readonly host: string;
  readonly port: number;
  readonly grpcPort: number | null;
  readonly httpPort: number | null;
  /** Of the node's own gateway; null: it has none. */
  readonly poolerPort: number | null;
  readonly leader: string | null;
  /** While the leader's sidecar doesn't answer, this is the follower's own word. */
  readonly streaming: boolean;
  /** Its Postgres runs, but lets no client in. Absent: it does, or that isn't known. */
  readonly refusesSessions?: true;
  /** It gets heartbeats from a leader, whether or not that one answers us. */
  readonly hearsLeader: boolean;
  /** The leader has just had a reply from its Postgres, and counts it. That needs no sidecar. */
  readonly acknowledges?: boolean;
  /** Committed WAL that it hasn't replayed. Null: it leads, or that is unknown. */
  readonly lagBytes?: number | null;
  /** It has replayed every commit that is older than this. Null: it leads, or that is unknown. */
  readonly lagSeconds?: number | null;
  readonly receivedLsn: string | null;
  readonly flushedLsn: string | null;
  readonly appliedLsn: string | null;
  readonly commitLsn: string | null;
  /** Which life of the node its data is; null: no data, or not distinguished. */
  readonly incarnation: string | null;
  /** False: the ruleset names another life of this node, so that nothing from here counts. */
  readonly counts: boolean;
  /** Data directories that were put aside and are kept. */
  readonly aside: readonly Aside[];
  /** Why the leader counts nothing that this node acknowledges ("two_machines", "set_back"); null: it does. */
  readonly ignored: string | null;
  readonly operatorStopped: boolean;
  /** The directory whose disk is full; null: none that is known. */
  readonly diskFull: string | null;
  /** The room on its disk; absent: its sidecar doesn't tell. */
  readonly disk?: NonNullable<NodeStatus["disk"]>;
  /** Its bad pages; absent: its sidecar doesn't tell. */
  readonly pages?: NonNullable<NodeStatus["pages"]>;
  /** Absent: its sidecar makes none, or doesn't answer. */
  readonly checks?: readonly Check[];
  /** About what its clients do; absent: there are none. */
  readonly warnings?: readonly NodeWarning[];
  /** Its replication slots; absent: not known. */
  readonly slots?: NonNullable<NodeStatus["allSlots"]>;
  /** It replays so much later on purpose. Absent: it doesn't. */
  readonly replayDelaySeconds?: number;
  /** Its Postgres runs, but has not answered its sidecar for seconds. */
  readonly frozen: boolean;
  /** For how long a write to its disk has been waiting. Absent: not for long. */
  readonly diskStuckMs?: number;
  /** Its sidecar doesn't answer in time, but its port accepts connections. */
  readonly sidecarHangs?: true;
  /** Its longest recent waits for a processor and for its disk. */
  readonly delays: Delays | null;
  /** While its data is made: from "backup", then "archive", or from another node. */
  readonly clone: { readonly from: string; readonly doneBytes: number; readonly totalBytes: number } | null;
  readonly lastExit: string | null;
  /** The latest error of its startup process or its WAL receiver. Absent: none in the last minute. */
  readonly lastError?: string;
  /** The place of the stock server for which `quorate leave` has stopped it. Absent: it hasn't. */
  readonly leftFor?: string;
  readonly problem: string | null;
  /** The kind of `problem`, for programs. Absent: there is no problem, or its kind has no name. */
  readonly condition?: Condition;
};

export type ClusterPicture = LeadershipPicture & {
  readonly cluster: string;
  readonly leader: string | null;
  readonly term: number;
  readonly commitLsn: string | null;
  readonly ruleset: {
    readonly version: number;
    readonly policy: string;
    readonly cohort: readonly string[];
    /** The lives that count; a node that isn't named here counts whichever it is. */
    readonly incarnations: Readonly<Record<string, string>>;
    readonly leaders: Readonly<Record<string, string>>;
  } | null;
  readonly nodes: readonly NodePicture[];
  /** Since the last leader. Absent: there is a leader, or the elections aren't known to keep failing. */
  readonly failedElections?: number;
  /** Only under the policy standby-region. */
  readonly standby?: StandbyPicture;
  /** Null: the cluster makes no backups, or no node answers. */
  readonly backup: BackupPicture | null;
  /** It was found at an address, so "quorate up" can't start its nodes. */
  readonly remote?: true;
};

const lsn = (value: NodeStatus["commitLsn"]): string | null => (value === null ? null : formatLsn(value));

export function pictureOf(cluster: string, sightings: readonly Sighting[], remote?: true): ClusterPicture {
  const heard = sightings.flatMap(({ status }) => (status === undefined ? [] : [status]));
  const leader = highest(
    heard.filter((status) => status.state === "leader" && status.sleep !== "suspended"),
    (status) => status.term,
  );
  const newest = highest(heard, (status) => status.ruleset?.version ?? 0)?.ruleset ?? null;
  const ruleset = newest === null ? null : readRuleset(newest);
  const commits = heard.flatMap(({ commitLsn }) => (commitLsn === null ? [] : [commitLsn]));
  const commitLsn = leader?.commitLsn ?? commits.reduce<bigint | null>(max, null);
  const silent = sightings.flatMap(({ id, status }) => (status === undefined ? id : []));
  const nodes = sightings.map((sighting) => {
    const node = pictureOfNode(sighting, leader, ruleset, commitLsn);
    // A leader that hasn't answered us may well work, and its followers know whether it does.
    const followsSilent = leader === undefined && silent.includes(node.leader ?? "");
    return followsSilent && node.hearsLeader && !node.frozen ? { ...node, streaming: true } : node;
  });
  const standby = standbyPicture(newest?.text, leader, nodes);
  const failed = leader === undefined ? failedElections(heard.map(termsOf)) : 0;
  return {
    cluster,
    ...(remote && { remote }),
    leader: leader?.node ?? null,
    term: leader?.term ?? heard.reduce((term, status) => Math.max(term, status.term), 0),
    commitLsn: lsn(commitLsn as NodeStatus["commitLsn"]),
    ruleset,
    nodes,
    ...(failed > 0 && { failedElections: failed }),
    ...(standby && { standby }),
    backup: backupPicture(heard.map(({ node, backup }) => ({ node, report: readReport(backup) }))),
    ...leadershipPicture(heard),
  };
}

function max(a: bigint | null, b: bigint): bigint {
  return a === null || b > a ? b : a;
}

function highest<T>(items: readonly T[], key: (item: T) => number): T | undefined {
  return items.reduce<T | undefined>(
    (best, item) => (best === undefined || key(item) > key(best) ? item : best),
    undefined,
  );
}

function readRuleset(ruleset: { version: number; text: string }): ClusterPicture["ruleset"] {
  const { version, text } = ruleset;
  try {
    const parsed = JSON.parse(text) as {
      name?: string;
      cohort?: { id: string; incarnation?: string }[];
      leaders?: Record<string, string>;
    };
    const cohort = parsed.cohort ?? [];
    return {
      version,
      policy: parsed.name ?? "unknown",
      cohort: cohort.map(({ id }) => id),
      incarnations: Object.fromEntries(
        cohort.flatMap(({ id, incarnation }) => (incarnation === undefined ? [] : [[id, incarnation]])),
      ),
      leaders: parsed.leaders ?? {},
    };
  } catch {
    return { version, policy: "unreadable", cohort: [], incarnations: {}, leaders: {} };
  }
}

function pictureOfNode(
  sighting: Sighting,
  leader: NodeStatus | undefined,
  ruleset: ClusterPicture["ruleset"],
  commitLsn: bigint | null,
): NodePicture {
  const { id, zone, host, port, status } = sighting;
  const named = ruleset?.incarnations[id];
  const teller = leader ?? status;
  // What a frozen leader has said last is old.
  const replies = (leader?.followers ?? []).filter(
    ({ node, replyAgeMs }) => node === id && replyAgeMs + (leader?.controlAgeMs ?? 0) < frozenAfterMs,
  );
  const counted = replies.find(isCounted);
  const applied = [status?.appliedLsn, counted?.appliedLsn]
    .flatMap((each) => each ?? [])
    .reduce<bigint | null>(max, null);
  const isLagKnown = id !== leader?.node && commitLsn !== null && applied !== null;
  const lagBytes = isLagKnown ? Math.max(0, Number(commitLsn - applied)) : null;
  const seconds = status === undefined ? undefined : lagSecondsOf(status);
  const replayDelaySeconds = teller === undefined ? 0 : replayDelayOf(teller, id);
  return {
    id,
    zone,
    region: status?.region ?? null,
    role: roleOf(status, leader, ruleset?.cohort),
    term: status?.term ?? null,
    promisedTerm: status?.promisedTerm ?? null,
    postgres: status?.postgres ?? "unknown",
    state: status?.state ?? null,
    pid: status?.pid ?? null,
    host,
    port,
    grpcPort: status?.grpcPort ?? null,
    httpPort: status?.httpPort ?? null,
    poolerPort: sighting.poolerPort ?? null,
    leader: status?.leader ?? null,
    streaming: isStreaming(status, leader),
    ...(status?.postgres === "running" &&
      status.state !== null &&
      !acceptsSessions(status) && { refusesSessions: true }),
    hearsLeader: status?.receiver?.state === "streaming" && status.receiver.lastMessageAgeMs < frozenAfterMs,
    acknowledges: counted !== undefined,
    lagBytes,
    // The data of a node that lacks nothing isn't old, however long ago the last heartbeat was.
    lagSeconds: lagBytes === 0 ? 0 : lagBytes === null ? null : (seconds ?? null),
    receivedLsn: lsn(status?.receivedLsn ?? null),
    flushedLsn: lsn(status?.flushedLsn ?? null),
    appliedLsn: lsn(status?.appliedLsn ?? null),
    commitLsn: lsn(status?.commitLsn ?? null),
    incarnation: status?.incarnation ?? null,
    counts: status === undefined || named === undefined || status.incarnation === named,
    aside: status?.aside ?? [],
    ignored: leader?.followers.find(({ node, ignored }) => node === id && ignored !== null)?.ignored ?? null,
    operatorStopped: status?.operatorStopped ?? false,
    diskFull: status?.diskFull ?? sighting.diskFull ?? null,
    ...(status?.disk && { disk: status.disk }),
    ...(status?.pages && { pages: status.pages }),
    ...(status?.checks && { checks: status.checks }),
    ...(status?.warnings && { warnings: status.warnings }),
    ...(status?.allSlots && { slots: status.allSlots }),
    ...(replayDelaySeconds > 0 && { replayDelaySeconds }),
    frozen: status?.postgres === "running" && (status.controlAgeMs ?? 0) >= frozenAfterMs,
    ...(status !== undefined && status.diskStuckMs >= hangsAfterMs && { diskStuckMs: status.diskStuckMs }),
    ...(sighting.sidecarHangs && { sidecarHangs: true }),
    delays: status?.delays ?? null,
    clone: status?.clone ?? null,
    lastExit: status?.lastExit ?? null,
    ...(status?.lastError !== undefined && { lastError: status.lastError }),
    ...(status?.leftFor !== undefined && { leftFor: status.leftFor }),
    problem: status === undefined ? (sighting.problem ?? "its sidecar doesn't answer") : null,
    ...(sighting.condition && { condition: sighting.condition }),
  };
}

/** A Postgres that hasn't spoken to its sidecar for so long is frozen, whatever it said last. */
const frozenAfterMs = 3_000;
/** The disks of a busy host stall for some seconds, which is no alarm. */
const hangsAfterMs = 10_000;

/** Streams from the leader of the leader's term, as the follower sees it. */
export function isStreaming(status: NodeStatus | undefined, leader: NodeStatus | undefined): boolean {
  if (status === undefined || leader === undefined) {
    return false;
  }
  const { controlAgeMs, receiver } = status;
  return (
    (controlAgeMs ?? 0) < frozenAfterMs &&
    status.leader === leader.node &&
    receiver?.state === "streaming" &&
    receiver.timeline === leader.term
  );
}

/** It is open for sessions, and hasn't found that it refuses them. */
export const acceptsSessions = (status: NodeStatus): boolean =>
  status.consistent && whyNoSessions(status) === undefined;

function roleOf(
  status: NodeStatus | undefined,
  leader: NodeStatus | undefined,
  cohort: readonly string[] | undefined,
): string {
  if (status === undefined) {
    return "unknown";
  }
  if (status.sleep === "suspended" || (status.sleep === "waking" && status.pid !== null)) {
    return status.sleep;
  }
  if (status.postgres !== "running" && status.postgres !== "starting") {
    return "down";
  }
  switch (status.state) {
    case "leader":
      return status.node === leader?.node ? "leader" : "fenced";
    case "candidate":
    case "elected":
      return "candidate";
    case "follower":
    case "fetching":
      return cohort === undefined || cohort.includes(status.node) ? "follower" : "observer";
    case "fenced":
    case "starting":
    case "stopping":
      return "fenced";
    case null:
      return "down";
  }
}

/** For programs: with what is shown first to people. */
export function withVerdicts(picture: ClusterPicture) {
  return {
    ...picture,
    leaderKnown: !isLeaderUnknown(picture),
    suspended: isSuspended(picture),
    alarms: alarmsOn(picture),
  };
}

export function pictureJson(picture: ClusterPicture, indent?: number, more: object = {}): string {
  return JSON.stringify({ ...withVerdicts(picture), ...more }, undefined, indent);
}

/** The cluster is complete: one leader, all others stream from it, and all are in the ruleset. */
export function isWhole(picture: ClusterPicture): boolean {
  const { leader, nodes, ruleset } = picture;
  return (
    leader !== null &&
    ruleset !== null &&
    nodes.every(({ id }) => ruleset.cohort.includes(id)) &&
    nodes.every((node) => node.id === leader || node.streaming)
  );
}

type Column = readonly [string, (node: NodePicture) => string];

/** Only in a cluster whose nodes have gateways of their own. */
const poolerColumn: Column = ["GATEWAY", (node) => String(node.poolerPort ?? "-")];

/** Only if it isn't this machine. */
const addressColumn: Column = ["ADDRESS", (node) => node.host];

/** Only if there are several. */
const regionColumn: Column = ["REGION", (node) => node.region ?? "-"];

const columnsOf = (nodes: readonly NodePicture[]): readonly Column[] =>
  allColumns
    .filter((column) => column !== poolerColumn || nodes.some(({ poolerPort }) => poolerPort !== null))
    .filter(
      (column) => column !== regionColumn || new Set(nodes.flatMap(({ region }) => region ?? [])).size > 1,
    )
    .filter((column) => column !== addressColumn || nodes.some(({ host }) => host !== "127.0.0.1"));

const allColumns: readonly Column[] = [
  ["NODE", (node) => node.id],
  addressColumn,
  regionColumn,
  ["ZONE", (node) => node.zone],
  ["ROLE", (node) => node.role],
  ["TERM", (node) => String(node.term ?? "-")],
  ["POSTGRES", (node) => node.postgres],
  ["PID", (node) => String(node.pid ?? "-")],
  ["PORT", (node) => String(node.port)],
  poolerColumn,
  ["LAG", lagOf],
  ["FLUSHED", (node) => node.flushedLsn ?? "-"],
  ["NOTE", noteOf],
];

export function lagOf({
  lagBytes = null,
  lagSeconds: seconds = null,
}: Pick<NodePicture, "lagBytes" | "lagSeconds">): string {
  if (lagBytes === null || seconds === null) {
    return lagBytes === null ? "-" : formatBytes(lagBytes);
  }
  return `${formatBytes(lagBytes)}, ${seconds < 60 ? `${Number(seconds.toFixed(1))} s` : formatDuration(1_000 * seconds)}`;
}

export function noteOf(node: NodePicture): string {
  const { replayDelaySeconds: seconds } = node;
  const delay = seconds === undefined ? "" : `delayed by ${formatDuration(seconds * 1_000)}`;
  return [stateNote(node), delay, checkNote(node)].filter((note) => note !== "").join(", ");
}

function stateNote(node: NodePicture): string {
  if (node.problem !== null) {
    return node.acknowledges === true ? `${node.problem}, but its Postgres streams` : node.problem;
  }
  if (node.leftFor !== undefined) {
    return 'stopped by "quorate leave"';
  }
  if (node.operatorStopped) {
    return "stopped by an operator";
  }
  if (node.clone !== null) {
    const { from, doneBytes, totalBytes } = node.clone;
    const percent = totalBytes === 0 ? 0 : Math.min(100, Math.floor((100 * doneBytes) / totalBytes));
    return `copies from ${from}: ${formatBytes(doneBytes)} of ${formatBytes(totalBytes)} (${percent} %)`;
  }
  if (node.ignored === "two_machines") {
    return "TWO MACHINES stream as this node, neither counts (docs/concepts/failover.md)";
  }
  if (node.ignored === "set_back") {
    return "LACKS what it has acknowledged, doesn't count (docs/concepts/failover.md)";
  }
  if (!node.counts && node.postgres !== "absent") {
    return "has new data, which counts when a ruleset names its new life";
  }
  if (node.ignored === "other_life") {
    return "another life of this node also streams; that one doesn't count";
  }
  if (node.postgres === "crashed" || node.postgres === "failed") {
    return node.lastExit ?? "";
  }
  if (node.role === "fenced") {
    return "waits until it is told which leader to follow";
  }
  if (node.role === "follower" || node.role === "observer") {
    // Scripts and people wait for the word "streaming" before they take the next node down.
    const streams = node.refusesSessions === true ? "ACCEPTS NO SESSION, but streams" : "streaming";
    return node.streaming ? streams : "not streaming";
  }
  return node.role === "leader" && node.refusesSessions === true ? "ACCEPTS NO SESSION" : "";
}

export function formatTable(rows: readonly (readonly string[])[]): string[] {
  const widths = (rows[0] ?? []).map((_, column) => Math.max(...rows.map((row) => row[column]?.length ?? 0)));
  return rows.map((row) =>
    row
      .map((cell, i) => cell.padEnd(widths[i] ?? 0))
      .join("  ")
      .trimEnd(),
  );
}

export function formatPicture(picture: ClusterPicture): string {
  const { cluster, leader, term, commitLsn, ruleset } = picture;
  const columns = columnsOf(picture.nodes);
  const rows = [
    columns.map(([title]) => title),
    ...picture.nodes.map((node) => columns.map(([, value]) => value(node))),
  ];
  const alarms = alarmsOn(picture);
  const slots = formatTable(slotTable(picture));
  const preference = picture.preference && sayPreference(picture.preference);
  const none = isSuspended(picture) ? "suspended" : isLeaderUnknown(picture) ? "LEADER UNKNOWN" : "NO LEADER";
  const rules = ruleset === null ? "no ruleset" : `ruleset ${ruleset.version} (${ruleset.policy})`;
  return [
    ...(alarms.length === 0 ? [] : [...alarms, ""]),
    picture.nodes.every(({ problem }) => problem !== null)
      ? `cluster ${cluster}: NOTHING IS KNOWN, because no node answers`
      : `cluster ${cluster}: ${leader === null ? none : `leader ${leader}`}, term ${term}, ` +
        `commit LSN ${commitLsn ?? "-"}, ${rules}`,
    "",
    ...formatTable(rows),
    ...standbyLines(picture),
    ...(slots.length === 0 ? [] : ["", ...slots]),
    ...(preference === undefined ? [] : ["", preference]),
    ...adviceOn(picture),
    ...(picture.backup === null ? [] : ["", ...formatBackupPicture(picture.backup, Date.now())]),
  ].join("\n");
}
