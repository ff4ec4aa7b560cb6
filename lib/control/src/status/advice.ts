/** Pure: what an operator must know when the cluster can't go on, and what he should not do. */

import { formatBytes } from "@quorate/backup/backup-report.ts";
import { readLastExit } from "@quorate/common";
import { isFormerData } from "@quorate/config/node-paths.ts";
import { canFulfil, parseRule, type Rule, ruleNodes, sayRule } from "@quorate/consensus/rule.ts";
import { strainOf } from "@quorate/consensus/strain.ts";
import { type NodeId, nodeId, parseLsn } from "@quorate/consensus/types.ts";
import { failedCheckLines, unknownCheckLines } from "./check-advice.ts";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";
import { fullDisks, lowDisks } from "./disk-advice.ts";
import { hangingDiskLines, hangingSidecarLines, slowDiskLines } from "./disk-speed-advice.ts";
import { pauseAlarms } from "./leadership-advice.ts";
import { contenders, failingElections, hasCrashedWithError, quoteOf } from "./no-leader.ts";
import { badPages } from "./page-advice.ts";
import { slotAlarms } from "./slot-advice.ts";
import { promotionAdvice, standbyAlarms } from "./standby.ts";
import { failingClientLines, stuckClientLines, stuckWriterLines, warningLines } from "./warning-advice.ts";

/** Its leader counts nothing that comes from there; of an old machine beside the right one that isn't said. */
function isDoubted({ ignored }: NodePicture): boolean {
  return ignored !== null && ignored !== "other_life";
}

/** No data, or none yet. */
function isEmpty({ postgres }: NodePicture): boolean {
  return postgres === "absent" || postgres === "cloning";
}

/** Those that count and take part now. */
export function ableNodes({ leader, nodes }: ClusterPicture): Set<NodeId> {
  const takesPart = (node: NodePicture): boolean =>
    leader === null
      ? node.state !== null || node.role === "suspended" || node.role === "waking"
      : node.streaming || node.id === leader;
  return new Set(
    nodes.filter((node) => node.counts && !isDoubted(node) && takesPart(node)).map(({ id }) => nodeId(id)),
  );
}

/** Of the leader; without one, of each node that may lead. */
function rulesOf({ leader, ruleset }: ClusterPicture): { id: NodeId; rule: Rule }[] {
  return Object.entries(ruleset?.leaders ?? {}).flatMap(([id, text]) => {
    const parsed = parseRule(text);
    return parsed.ok && (leader === null || id === leader) ? [{ id: nodeId(id), rule: parsed.rule }] : [];
  });
}

/**
 * True if the leader can complete a write with the nodes that count and take part now. Without a leader: if one of
 * them could lead.
 */
function canGoOn(picture: ClusterPicture): boolean {
  const able = ableNodes(picture);
  return rulesOf(picture).some(
    ({ id, rule }) => (picture.leader !== null || able.has(id)) && canFulfil(rule, new Set(able).add(id)),
  );
}

/** It takes part, and the others that do can't write without it. A leader would hand over first. */
export function isNeeded(picture: ClusterPicture, id: string): boolean {
  const able = ableNodes(picture);
  const nodes = picture.nodes.filter((node) => node.id !== id && able.has(nodeId(node.id)));
  return (
    able.has(nodeId(id)) &&
    !canGoOn({ ...picture, nodes, leader: picture.leader === id ? null : picture.leader })
  );
}

/** Says whether the leader has its quorum, and which further loss would stop writes. Null: it has none. */
export function marginOf(picture: ClusterPicture): string | null {
  if (picture.leader === null || !canGoOn(picture)) {
    return null;
  }
  const needed = picture.nodes.map(({ id }) => id).filter((id) => isNeeded(picture, id));
  return `Writes continue${needed.length === 0 ? "" : `, but they stop if ${needed.join(" or ")} fails too`}.`;
}

/** True if no leader could write without these nodes, even while all others work. */
export function cannotWriteWithout(picture: ClusterPicture, lost: readonly string[]): boolean {
  const left = new Set(picture.ruleset?.cohort.filter((id) => !lost.includes(id)).map(nodeId));
  return !rulesOf({ ...picture, leader: null }).some(({ id, rule }) => left.has(id) && canFulfil(rule, left));
}

/** Why nothing that was put aside may be removed now; null: the cluster has everything without it. */
export function whyKeepAside(picture: ClusterPicture): string | null {
  const { leader } = picture;
  if (leader === null) {
    return "no node leads, so the data that was put aside may be the last copy";
  }
  return canGoOn(picture) ? null : `${leader} can't continue alone, and may need the data that was put aside`;
}

/** Null: what was put aside may be worth more than what the node has. */
export function whyNotPutBack(
  { ruleset, nodes }: ClusterPicture,
  { id, incarnation, counts, aside: [first] }: NodePicture,
): string | null {
  // It is the last resort if the new history has been lost everywhere.
  if (first !== undefined && isFormerData(first.directory) && !nodes.every(isEmptyOrSilent)) {
    return `${first.directory} of ${id} has a history that the cluster has given up, and can't follow the present one (docs/regions.md)`;
  }
  return incarnation !== null && counts && ruleset?.cohort.includes(id) === true
    ? `${id} already has the data that counts; the data that was put aside is older`
    : null;
}

const isEmptyOrSilent = (node: NodePicture): boolean => node.problem !== null || isEmpty(node);

/** How much this node lacks of what was acknowledged, as the leader knows it. */
export function lacksBytes({ leader, commitLsn }: ClusterPicture, { flushedLsn }: NodePicture): number {
  const end = parseLsn(commitLsn ?? "");
  if (leader === null || end === null) {
    return 0;
  }
  const has = parseLsn(flushedLsn ?? "") ?? 0n;
  return end > has ? Number(end - has) : 0;
}

/** Their sidecars don't tell us that they stream, but the leader hears their Postgres. */
function heardOnlyByLeader({ nodes }: ClusterPicture): NodePicture[] {
  return nodes.filter(
    ({ acknowledges, problem, frozen }) => acknowledges === true && (problem !== null || frozen),
  );
}

/** Empty unless the leader has its quorum with them. */
function unconfirmedQuorum(picture: ClusterPicture): string[] {
  const silent = heardOnlyByLeader(picture);
  const nodes = picture.nodes.map((node) => (silent.includes(node) ? { ...node, streaming: true } : node));
  const names = silent.map(({ id }) => id).join(", ");
  return canGoOn({ ...picture, nodes })
    ? [
        `NO ANSWER from ${names}. Writes continue, because ${picture.leader} still gets acknowledgements from Postgres there.`,
        "  A failover needs the sidecars, though. If this lasts, check their services, their machines' load, and the network.",
      ]
    : [];
}

function wayOut(picture: ClusterPicture): string[] {
  const { leader, ruleset, nodes } = picture;
  const names = (those: readonly NodePicture[]): string => those.map(({ id }) => id).join(", ");
  const uncounted = nodes.filter((node) => !node.counts && !isEmpty(node));
  const [first] = uncounted;
  if (first !== undefined) {
    return [
      `NO WRITE IS POSSIBLE: ${names(uncounted)} can't count, because the ruleset names other data there.`,
      `Run "quorate node lives" to see the data of each node. Then "quorate node put-back ${first.id}" or "quorate node accept ${first.id}" helps.`,
    ];
  }
  const setBack = nodes.find(({ ignored, streaming }) => streaming && ignored === "set_back");
  if (setBack !== undefined) {
    return [
      `NO WRITE IS POSSIBLE: ${leader} can't continue without ${setBack.id}, which doesn't count in this term because it lacked what it had acknowledged.`,
      lacksBytes(picture, setBack) > 0
        ? `It is copying that from ${leader}. Remove nothing, and check again soon.`
        : `Now it has everything. If this lasts, make sure that no node that is out of reach runs with another leader. Run "quorate failover": it begins a new term, in which the node counts.`,
    ];
  }
  const empty = nodes.filter((node) => isEmpty(node) && ruleset?.cohort.includes(node.id) === true);
  if (empty.length === 0) {
    return missingNodes(picture);
  }
  return [
    `NO WRITE IS POSSIBLE: ${names(empty)} ${empty.length === 1 ? "has" : "have"} no data, and ${leader === null ? "no node can lead" : `${leader} can't continue`} without ${empty.length === 1 ? "it" : "them"}.`,
    'Are all volumes mounted? If disks are permanently lost, see "A cluster that can\'t go on" in docs/recover.md.',
  ];
}

/** A node that can't start is "starting" too, at each of its attempts. */
const isComingUp = ({ postgres, lastExit }: NodePicture): boolean =>
  postgres === "starting" && (lastExit === null || readLastExit(lastExit).how === "stopped");

const unknownWrites = "UNKNOWN WHETHER WRITES WORK: no leader answers.";

/** The others have data, but they are down, frozen or cut off. */
function missingNodes(picture: ClusterPicture): string[] {
  const { leader, nodes } = picture;
  const [first] = rulesOf(picture);
  if (first === undefined) {
    return [];
  }
  const able = new Set([...ableNodes(picture), ...heardOnlyByLeader(picture).map(({ id }) => id)]);
  const wanted = new Set<string>(ruleNodes(first.rule).filter((id) => !able.has(id)));
  const missing = nodes.filter(({ id }) => wanted.has(id));
  if (missing.length === 0 || (leader === null && missing.every(isComingUp))) {
    return [];
  }
  const needs = `needs ${sayRule(first.rule)}. Missing: ${missing.map(({ id }) => id).join(", ")}.`;
  const ways = missing.map((node) => howToBringBack(node, picture.remote === true));
  const isUnknown = isLeaderUnknown(picture);
  const hearing = nodes.find(({ hearsLeader }) => hearsLeader);
  if (isUnknown && hearing !== undefined) {
    return [`${unknownWrites} ${hearing.id} still gets heartbeats from ${hearing.leader}.`, ...ways];
  }
  return [
    ...(isUnknown
      ? [
          `${unknownWrites} The nodes that don't answer may still work together.`,
          `If they are down, NO WRITE IS POSSIBLE: the next leader ${needs}`,
        ]
      : [`NO WRITE IS POSSIBLE: ${leader ?? "no node leads, and the next leader"} ${needs}`]),
    ...ways,
    ...promotionAdvice(picture),
    ...(missing.some(({ problem }) => problem !== null)
      ? [
          'If machines are permanently lost, run "quorate cluster recover". See "Too many machines are gone" in docs/recover.md.',
        ]
      : []),
  ];
}

export const localHint = `In a local cluster, "quorate up" starts what isn't running.`;

function howToBringBack(node: NodePicture, isRemote: boolean): string {
  const { id, operatorStopped, postgres, problem, state, leader, hearsLeader } = node;
  if (problem !== null) {
    return `  ${id}: its sidecar doesn't answer. Check its machine${isRemote ? ", its service," : ""} and the network.${isRemote ? "" : ` ${localHint}`}`;
  }
  if (operatorStopped) {
    return `  ${id} was stopped by an operator: "quorate node start ${id}"`;
  }
  if (node.diskFull !== null) {
    return `  ${id}: its disk is full.`;
  }
  const network =
    state === "follower" && leader !== null && !hearsLeader
      ? ` It hears nothing from ${leader}, so check the network between the two, in both directions.`
      : "";
  const [why = `"quorate logs ${id}" says why.`] = quoteOf(node);
  return postgres === "running"
    ? `  ${id} runs, but doesn't stream. "quorate explain" and "quorate logs ${id}" say why.${network}`
    : `  ${id}: Postgres ${postgres === "failed" || postgres === "crashed" ? "has" : "is"} ${postgres}. ${why}`;
}

function wrongSettings({ nodes }: ClusterPicture): string[] {
  return nodes.flatMap(({ id, lastExit, postgres }) => {
    const [, name] =
      /(?:invalid value for|unrecognized configuration) parameter "([^"]+)"/.exec(lastExit ?? "") ?? [];
    const [, file] = /in file "([^"]*postgresql(?:\.auto)?\.conf)"/.exec(lastExit ?? "") ?? [];
    // PostgreSQL names the file of an unknown setting, but not that of an invalid value.
    const orElse = lastExit?.includes('in file "')
      ? ""
      : " If it was set by ALTER SYSTEM or by hand, remove it from postgresql.auto.conf or postgresql.conf there instead.";
    const fix =
      file === undefined
        ? `Run "quorate cluster set --unset ${name}".${orElse}`
        : `Remove it from ${file} there.`;
    return name === undefined || postgres === "running"
      ? []
      : [`WRONG SETTING: ${id} can't start because of ${name}. ${fix}`];
  });
}

function frozenNodes({ nodes }: ClusterPicture): string[] {
  return nodes
    .filter(({ frozen }) => frozen)
    .map(
      ({ id, pid }) =>
        `FROZEN: Postgres of ${id} (process ${pid}) doesn't answer its sidecar. Check its disk, and whether it was paused. If this lasts and the other nodes are healthy, run "quorate node kill ${id}".`,
    );
}

/** Returns the alarms that would explain why this node doesn't follow the leader. */
export function reasonsForAbsence(picture: ClusterPicture, node: NodePicture): string[] {
  const alone = { ...picture, nodes: [node] };
  const faults = [
    ...(node.diskFull === null ? [] : fullDisks(alone)),
    ...hangingDiskLines(alone),
    ...frozenNodes(alone),
    ...wrongSettings(alone),
    ...(heardOnlyByLeader(alone).length > 0 ? unconfirmedQuorum(picture) : []),
  ];
  // Removing a fault doesn't start a node that an operator has stopped.
  return [howToBringBack(node, picture.remote === true), ...(node.operatorStopped ? [] : faults)];
}

export function isSuspended({ leader, nodes }: ClusterPicture): boolean {
  return leader === null && nodes.some(({ role }) => role === "suspended");
}

/** No leader has answered, but one may work: among the nodes that don't answer, or heard by those that do. */
export function isLeaderUnknown(picture: ClusterPicture): boolean {
  const { leader, nodes } = picture;
  const silent = new Set(nodes.filter(({ problem }) => problem !== null).map(({ id }) => nodeId(id)));
  const behind = (id: NodeId): NodeId[] =>
    nodes.filter((node) => node.hearsLeader && node.leader === id).map((node) => nodeId(node.id));
  const mayWork = rulesOf(picture).some(
    ({ id, rule }) => silent.has(id) && canFulfil(rule, new Set([...silent, ...behind(id)])),
  );
  return leader === null && (silent.size === nodes.length || mayWork);
}

/** Empty unless the cluster has stopped because of `quorate leave`. Nothing has to be repaired then. */
function leftLines(picture: ClusterPicture, goesOn: boolean): string[] {
  const { nodes } = picture;
  const left = nodes.filter(({ leftFor }) => leftFor !== undefined);
  const [first] = left;
  // If the others are a quorum, the operator has gone back, and that server lacks all commits since.
  const others = new Set(nodes.filter((node) => !left.includes(node)).map(({ id }) => nodeId(id)));
  const areEnough = () => rulesOf(picture).some(({ id, rule }) => others.has(id) && canFulfil(rule, others));
  if (goesOn || first === undefined || areEnough()) {
    return [];
  }
  return [
    `THE CLUSTER HAS BEEN LEFT: "quorate leave" has stopped ${left.map(({ id }) => id).join(", ")} for good, and has given the database to stock PostgreSQL in ${first.leftFor}.`,
    `  If that command was interrupted, run it again. Otherwise use that server, and stop the nodes' services. To return to the cluster, see "Go back" in docs/leave.md.`,
  ];
}

/** They are shown first. */
export function alarmsOn(picture: ClusterPicture, goesOn = canGoOn(picture)): string[] {
  const left = leftLines(picture, goesOn);
  if (left.length > 0) {
    return left;
  }
  return [
    ...failingClientLines(picture),
    ...hindrancesOf(picture, goesOn),
    ...stuckWriterLines(picture),
    ...stuckClientLines(picture),
    ...pauseAlarms(picture),
    ...slotAlarms(picture),
    ...standbyAlarms(picture),
  ];
}

/** Why the nodes can't commit together, and the way out. */
export function outageLines(picture: ClusterPicture, goesOn = canGoOn(picture)): string[] {
  const left = leftLines(picture, goesOn);
  if (left.length > 0) {
    return left;
  }
  const unconfirmed = goesOn ? [] : unconfirmedQuorum(picture);
  // Elections also fail while nodes replay their logs, which only needs time.
  const recovered = picture.nodes.filter((node) => node.state !== "starting" || hasCrashedWithError(node));
  const stuck = goesOn || unconfirmed.length > 0 ? [] : wayOut(picture);
  return [
    ...(canGoOn({ ...picture, nodes: recovered }) ? failingElections(picture) : []),
    ...unconfirmed,
    ...stuck,
    ...(stuck[0]?.startsWith(unknownWrites) === false && isLeaderUnknown(picture)
      ? [
          "This is only what can be seen from this machine. The nodes that don't answer may still work together.",
        ]
      : []),
  ];
}

/** What stops the cluster or a node, and the way out. */
export function hindrancesOf(picture: ClusterPicture, goesOn = canGoOn(picture)): string[] {
  return [
    ...outageLines(picture, goesOn),
    ...fullDisks(picture),
    ...badPages(picture),
    ...failedCheckLines(picture),
    ...hangingDiskLines(picture),
    ...frozenNodes(picture),
    ...wrongSettings(picture),
  ];
}

/** From here on a failover is noticeably slower. */
const busyMs = 1_000;

function busyHosts({ nodes }: ClusterPicture): string[] {
  const busy = nodes.flatMap(({ id, delays }) =>
    delays === null || strainOf(delays) < busyMs
      ? []
      : [
          `HOST TOO BUSY: in the last minute, ${id} waited up to ${delays.processorMs} ms for a processor and ${delays.diskMs} ms for its disk.`,
        ],
  );
  return busy.length === 0
    ? []
    : [
        "",
        ...busy,
        "A failover takes longer than usual if the leader stops answering. Look for other work on these hosts, or for paused processes.",
      ];
}

/** Explains followers that have lost acknowledged WAL. If writes need such a node, `wayOut` does that instead. */
function lostWal(picture: ClusterPicture): string[] {
  const setBack = canGoOn(picture) ? picture.nodes.filter(({ ignored }) => ignored === "set_back") : [];
  return setBack.flatMap(({ id }) => [
    `LOST WAL: ${id} has lost WAL that it had acknowledged, so it doesn't count towards the quorum in this term. No commit is lost.`,
    `  Once ${id} has fetched that WAL again, a new term begins by itself, unless automatic failover is paused. Check its disk. See "Disks that must not come back" in docs/concepts/failover.md.`,
  ]);
}

/** What slows the cluster down, and what takes room. */
export function adviceOn(picture: ClusterPicture): string[] {
  const needed = whyKeepAside(picture) !== null;
  const kept = picture.nodes.flatMap((node) => {
    const back = whyNotPutBack(picture, node) === null ? [`"quorate node put-back ${node.id}"`] : [];
    const clear = needed ? [] : [`"quorate node clear ${node.id}"`];
    return node.aside.map(({ directory, bytes }, at) => {
      const verbs = [...(at === 0 ? back : []), ...clear].join(" or ");
      const what = isFormerData(directory)
        ? "is from before a promotion or a recovery. Unless that lost nothing, it may have the only copy of lost commits"
        : "was put aside";
      return `${node.id} keeps ${directory} (${formatBytes(bytes)}), which ${what}${verbs === "" ? "" : `: ${verbs}`}`;
    });
  });
  const notes = [
    ...lostWal(picture),
    ...lowDisks(picture),
    ...warningLines(picture),
    ...unknownCheckLines(picture),
    ...kept,
  ];
  return [
    ...contenders(picture),
    ...hangingSidecarLines(picture),
    ...slowDiskLines(picture),
    ...busyHosts(picture),
    ...(notes.length === 0 ? [] : ["", ...notes]),
  ];
}
