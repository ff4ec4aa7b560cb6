/** The problems that `status` knows, as findings of `doctor`. Pure. */
import type { statusOfShards } from "../shards/status.ts";
import { oldPointSeconds } from "../shards/view.ts";
import {
  adviceOn,
  cannotWriteWithout,
  isLeaderUnknown,
  localHint,
  marginOf,
  outageLines,
  reasonsForAbsence,
} from "../status/advice.ts";
import { type ClusterPicture, type NodePicture, noteOf } from "../status/cluster-status.ts";
import { fullDisks, isFull, lowDisks } from "../status/disk-advice.ts";
import { hangingSidecarLines } from "../status/disk-speed-advice.ts";
import { contenders } from "../status/no-leader.ts";
import type { status } from "../status/status.ts";
import {
  failingClientLines,
  isAlarm,
  stuckClientLines,
  stuckWriterLines,
  warningLines,
} from "../status/warning-advice.ts";
import type { Finding, Gap } from "./live-types.ts";
import { briefTime, counted } from "./remedies.ts";
import { placeName } from "./snapshot.ts";

type OfShards = Awaited<ReturnType<typeof statusOfShards>>;
type OfOne = Awaited<ReturnType<typeof status>>;
type Picture = ClusterPicture & {
  readonly suspended: boolean;
  readonly alarms: readonly string[];
  readonly warnings: readonly string[];
  readonly inDoubt?: readonly { readonly ageMs: number; readonly why: string }[] | null | undefined;
};

type Form = {
  /** Each finding then names its shard. */
  readonly isShard?: boolean;
  /** Those of the warnings that are only worth a notice. */
  readonly minor?: readonly string[];
  /** What stands between the lines of a cause. */
  readonly separator?: string;
};

type Sampled = { readonly text: string; readonly advice: string };

const diskFilling = "disk_filling";
export const doubtMs = 30_000;
/** The checks `locks`, `connections`, `pool` and `incomplete` tell these, and also name the client. */
const toldOtherwise = ["lock_waits", "clients_wait", "many_connections", "gateway_silent"];

/**
 * In the lines of `status`, a problem begins with a new heading in capitals, or after an empty line. The `effects`
 * have headings too, but belong to the problem before them.
 */
function paragraphsOf(
  lines: readonly string[],
  separator: string,
  effects: readonly string[],
): { summary: string; cause: string | null }[] {
  const groups: string[][] = [[]];
  const headingOf = (line = ""): string | undefined => /^[A-Z]{2,}\b[^:]*/.exec(line)?.[0];
  for (const line of lines) {
    const heading = headingOf(line);
    const isRepeated = heading !== undefined && heading === headingOf(groups.at(-1)?.[0]);
    if (line === "" || (heading !== undefined && !isRepeated && !effects.includes(line))) {
      groups.push([]);
    }
    const text = isRepeated ? line.replace(`${heading}:`, "Also,") : line;
    groups.at(-1)?.push(...(line === "" ? [] : [text.trim()]));
  }
  return groups.flatMap(([summary, ...rest]) =>
    summary === undefined ? [] : [{ summary, cause: rest.join(separator) || null }],
  );
}

/** Why a node doesn't follow. This includes its note in the table of `status`, so that nobody has to look there. */
function whyAway(node: NodePicture): string | null {
  if (node.problem === null && node.operatorStopped) {
    return "It was stopped by an operator, perhaps for maintenance.";
  }
  return node.problem ?? ([...new Set([noteOf(node), node.lastExit])].filter(Boolean).join("; ") || null);
}

/** Its sidecar doesn't answer, and the leader doesn't hear its Postgres either. */
const isSilent = ({ problem, acknowledges }: NodePicture): boolean =>
  problem !== null && acknowledges !== true;

function absenceOf(picture: Picture, node: NodePicture): string {
  const { id, role, problem } = node;
  if (problem !== null && !isSilent(node)) {
    return `The sidecar of ${id} doesn't answer, but its Postgres streams from the leader.`;
  }
  const state = isSilent(node)
    ? `${id} doesn't answer.`
    : `${id} doesn't follow the leader. Its role is ${role}.`;
  // An alarm may be about something else that stops writes, such as a full disk.
  return [state, picture.alarms.length === 0 ? marginOf(picture) : null].filter(Boolean).join(" ");
}

/** `shard` is the option that names the node's shard, or empty. */
function silenceAdvice({ remote }: Picture, { id, problem }: NodePicture, shard: string): string[] {
  return [
    remote === true
      ? `Check its machine, its service and the network. It catches up by itself when it is back. If the machine is gone for good, run "quorate node replace ${id}${shard}".`
      : localHint,
    `The error: ${problem}`,
  ];
}

/** The nodes that don't follow the leader, except those whose reason an alarm gives already. */
function unexplainedAbsences(picture: Picture): NodePicture[] {
  const { leader, nodes, alarms } = picture;
  return nodes
    .filter(({ id, streaming }) => leader !== null && id !== leader && !streaming)
    .filter((node) => !reasonsForAbsence(picture, node).some((line) => alarms.includes(line)));
}

/** A disk that is filling is no further problem if it is already low or full. */
function sampledWarnings(picture: Picture): { sampled: Sampled[]; ofLowDisks: Sampled[] } {
  const all = picture.nodes.flatMap((node) =>
    (node.warnings ?? [])
      .filter(({ kind }) => !isAlarm(kind) && !toldOtherwise.includes(kind))
      .filter(({ kind }) => !(kind === diskFilling && isFull(node)))
      .map(({ kind, reason, advice }) => ({
        text: `On ${node.id}, ${reason}.`,
        advice,
        isOfLowDisk: kind === diskFilling && lowDisks({ ...picture, nodes: [node] }).length > 0,
      })),
  );
  return {
    sampled: all.filter(({ isOfLowDisk }) => !isOfLowDisk),
    ofLowDisks: all.filter(({ isOfLowDisk }) => isOfLowDisk),
  };
}

export function shardFindings(
  picture: Picture,
  { isShard = false, minor = [], separator = " " }: Form,
): Finding[] {
  const effects = fullDisks(picture).slice(1);
  const paragraphs = (lines: readonly string[]) => paragraphsOf(lines, separator, effects);
  const { cluster, leader, suspended, nodes, alarms, warnings, backup } = picture;
  const shard = isShard ? ` --shard ${cluster}` : "";
  const finding = (
    severity: Finding["severity"],
    check: string,
    summary: string,
    cause: string | null,
    command = "quorate status",
  ): Finding => ({
    severity,
    check,
    summary: isShard ? `${cluster}: ${summary}` : summary,
    cause,
    command: command + shard,
  });
  const away = unexplainedAbsences(picture);
  const failing = failingClientLines(picture);
  const lacksLeader = leader === null && !suspended;
  const outage = lacksLeader ? outageLines(picture).filter((line) => alarms.includes(line)) : [];
  // While enough nodes run, the only thing to tell is what they are waiting for.
  const waiting = lacksLeader && outage.length === 0 ? contenders(picture) : [];
  const noLeader = {
    summary: isLeaderUnknown(picture)
      ? "No leader answers, so it is unknown whether writes work."
      : "No leader answers, so writes wait or fail.",
    cause: waiting.join(separator) || null,
  };
  const disks = lowDisks(picture);
  const stuck = stuckWriterLines(picture);
  const starved = stuckClientLines(picture);
  const hangingAmong = (those: readonly NodePicture[]): string[] =>
    hangingSidecarLines({ ...picture, nodes: those }).flatMap((line) => line.trim() || []);
  const toldApart = [
    ...waiting,
    ...disks,
    ...warningLines(picture),
    ...hangingSidecarLines(picture).filter((line) => line !== ""),
  ];
  const notices = [
    ...hangingAmong(nodes.filter((node) => !away.includes(node))),
    "",
    ...adviceOn(picture).filter((line) => !toldApart.includes(line)),
  ];
  const { sampled, ofLowDisks } = sampledWarnings(picture);
  const doubts = (picture.inDoubt ?? []).filter(({ ageMs }) => ageMs >= doubtMs);
  return [
    ...paragraphs(failing).map(({ summary, cause }) => finding("critical", "clients", summary, cause)),
    ...(lacksLeader && outage.length === 0 ? [noLeader] : paragraphs(outage)).map(({ summary, cause }) =>
      finding("critical", "leader", summary, cause, "quorate explain"),
    ),
    ...paragraphs(stuck).map(({ summary, cause }) => finding("critical", "writers", summary, cause)),
    ...paragraphs(starved).map(({ summary, cause }) => finding("critical", "pool", summary, cause)),
    ...paragraphs(alarms.filter((line) => ![...failing, ...outage, ...stuck, ...starved].includes(line))).map(
      ({ summary, cause }) => finding("critical", "status", summary, cause),
    ),
    ...doubts
      .slice(0, 1)
      .map(({ ageMs, why }) =>
        finding(
          "critical",
          "status",
          `${counted(doubts.length, "transaction is", "transactions are")} in doubt for ${briefTime(ageMs)}, with their locks.`,
          why,
        ),
      ),
    ...away.map((node): Finding => {
      const { id, problem, operatorStopped } = node;
      const found = finding(
        "warning",
        "node",
        absenceOf(picture, node),
        hangingAmong([node]).join(separator) ||
          (isSilent(node) ? silenceAdvice(picture, node, shard).join(separator) : whyAway(node)),
        problem === null ? `quorate ${operatorStopped ? "node start" : "logs"} ${id}` : "quorate status",
      );
      return problem === null && operatorStopped ? { ...found, remedy: found.command } : found;
    }),
    ...(backup?.alarms ?? []).map(({ node, code, message, todo }) =>
      finding(
        "warning",
        code === "backup_check_failed" ? "incomplete" : "backup",
        `Backups on ${node}: ${message}`,
        todo,
      ),
    ),
    ...paragraphs([...disks, ...ofLowDisks.map(({ text }) => text)]).map(({ summary, cause }) =>
      finding("warning", "status", summary, cause),
    ),
    ...sampled.map(({ text, advice }) => finding("warning", "status", text, advice)),
    ...warnings.map((line) => finding(minor.includes(line) ? "notice" : "warning", "status", line, null)),
    ...paragraphs(notices).map(({ summary, cause }) => finding("notice", "status", summary, cause)),
  ];
}

/** Zones say nothing if there is only one, or if all nodes are on one machine. A node without `--zone` has its own. */
function zoneFindings(picture: Picture, isShard: boolean): Finding[] {
  const { cluster, nodes, ruleset } = picture;
  const voters = nodes.filter(({ id }) => ruleset?.cohort.includes(id));
  const zones = Map.groupBy(voters, ({ zone }) => zone);
  if (zones.size < 2 || new Set(voters.map(({ host }) => host)).size < 2) {
    return [];
  }
  return [...zones]
    .map(([zone, inside]) => ({ zone, ids: inside.map(({ id }) => id) }))
    .filter(({ ids }) => ids.length > 1 && cannotWriteWithout(picture, ids))
    .map(({ zone, ids }) => ({
      severity: "notice",
      check: "zones",
      summary: `${isShard ? `${cluster}: ` : ""}Writes stop if zone ${zone} fails, because it has ${ids.join(" and ")}.`,
      cause:
        'To survive the loss of any zone, use three zones or more. Add a machine in another zone with "quorate node add", and then remove one from this zone.',
      command: `quorate policy explain${isShard ? ` --shard ${cluster}` : ""}`,
    }));
}

/** The gaps that only repeat a finding of `statusFindings`: those of a node that is down, and of its gateway. */
export function gapsToldBy(seen: OfOne | OfShards): Pick<Gap, "kind" | "name">[] {
  const pictures: readonly Picture[] = "shards" in seen ? seen.shards : [seen];
  return pictures.flatMap(({ cluster, leader, nodes }) =>
    nodes
      .filter(({ id, streaming }) => leader !== null && id !== leader && !streaming)
      .filter((node) => (node.problem === null ? node.postgres !== "running" : isSilent(node)))
      .flatMap(({ id, problem }) => [
        { kind: "node" as const, name: placeName({ shard: "shards" in seen ? cluster : null, node: id }) },
        ...(problem === null ? [] : [{ kind: "gateway" as const, name: id }]),
      ]),
  );
}

/** `minor`: those of its warnings that are only worth a notice. */
export function statusFindings(seen: OfOne | OfShards, minor: readonly string[] = []): Finding[] {
  if (!("shards" in seen)) {
    return [...shardFindings(seen, { minor }), ...zoneFindings(seen, false)];
  }
  const { ageSeconds = 0, problem = null } = seen.restorePoint ?? {};
  const oldPoint: Finding = {
    severity: "warning",
    check: "backup",
    summary: `The newest common restore point of the shards is ${briefTime(ageSeconds * 1_000)} old.`,
    cause: problem,
    command: "quorate status",
  };
  return [
    ...seen.shards.flatMap((each) => shardFindings(each, { isShard: true, minor })),
    ...seen.shards.flatMap((each) => zoneFindings(each, true)),
    ...(ageSeconds > oldPointSeconds ? [oldPoint] : []),
  ];
}
