/** The problems that `status` knows, as findings of `doctor`. Pure. */
import type { statusOfShards } from "../shards/status.ts";
import { oldPointSeconds } from "../shards/view.ts";
import { adviceOn, isLeaderUnknown } from "../status/advice.ts";
import { lowDisks } from "../status/disk-advice.ts";
import type { status } from "../status/status.ts";
import {
  failingClientLines,
  isAlarm,
  stuckClientLines,
  stuckWriterLines,
  warningLines,
} from "../status/warning-advice.ts";
import type { Finding } from "./live-types.ts";
import { briefTime, counted } from "./remedies.ts";

type OfShards = Awaited<ReturnType<typeof statusOfShards>>;
type OfOne = Awaited<ReturnType<typeof status>>;
type Picture = OfOne | OfShards["shards"][number];

const doubtMs = 30_000;
/** The checks `connections`, `pool` and `incomplete` tell these, and also name the client. */
const toldOtherwise = ["clients_wait", "many_connections", "gateway_silent"];

/** In the lines of `status`, a problem begins with a new heading in capitals, or after an empty line. */
function paragraphs(lines: readonly string[]): { summary: string; cause: string | null }[] {
  const groups: string[][] = [[]];
  const headingOf = (line = ""): string | undefined => /^[A-Z]{2,}\b[^:]*/.exec(line)?.[0];
  for (const line of lines) {
    const heading = headingOf(line);
    const isRepeated = heading !== undefined && heading === headingOf(groups.at(-1)?.[0]);
    if (line === "" || (heading !== undefined && !isRepeated)) {
      groups.push([]);
    }
    const text = isRepeated ? line.replace(`${heading}:`, "Also,") : line;
    groups.at(-1)?.push(...(line === "" ? [] : [text.trim()]));
  }
  return groups.flatMap(([summary, ...rest]) =>
    summary === undefined ? [] : [{ summary, cause: rest.join(" ") || null }],
  );
}

function ofShard(picture: Picture, isShard: boolean, minor: readonly string[]): Finding[] {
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
  const away = leader === null ? [] : nodes.filter(({ id, streaming }) => id !== leader && !streaming);
  const failing = failingClientLines(picture);
  const noLeader = isLeaderUnknown(picture)
    ? "No leader answers, so it is unknown whether writes work."
    : "No leader answers, so writes wait or fail.";
  const disks = lowDisks(picture);
  const stuck = stuckWriterLines(picture);
  const starved = stuckClientLines(picture);
  const toldApart = [...disks, ...warningLines(picture)];
  const sampled = nodes.flatMap(({ id, warnings = [] }) =>
    warnings
      .filter(({ kind }) => !isAlarm(kind) && !toldOtherwise.includes(kind))
      .map((each) => ({ id, ...each })),
  );
  const doubts = ("inDoubt" in picture ? (picture.inDoubt ?? []) : []).filter(
    ({ ageMs }) => ageMs >= doubtMs,
  );
  return [
    ...paragraphs(failing).map(({ summary, cause }) => finding("critical", "clients", summary, cause)),
    ...(leader === null && !suspended
      ? [finding("critical", "leader", noLeader, null, "quorate explain")]
      : []),
    ...paragraphs(stuck).map(({ summary, cause }) => finding("critical", "writers", summary, cause)),
    ...paragraphs(starved).map(({ summary, cause }) => finding("critical", "pool", summary, cause)),
    ...paragraphs(alarms.filter((line) => ![...failing, ...stuck, ...starved].includes(line))).map(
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
    ...away.map(({ id, role, problem, lastExit, operatorStopped, acknowledges }) =>
      finding(
        "warning",
        "node",
        problem !== null && acknowledges === true
          ? `The sidecar of ${id} doesn't answer, but its Postgres streams from the leader.`
          : `${id} doesn't follow the leader. Its role is ${role}.`,
        problem ?? (operatorStopped ? "It was stopped by an operator, perhaps for maintenance." : lastExit),
        problem === null ? `quorate ${operatorStopped ? "node start" : "logs"} ${id}` : "quorate status",
      ),
    ),
    ...(backup?.alarms ?? []).map(({ node, code, message, todo }) =>
      finding(
        "warning",
        code === "backup_check_failed" ? "incomplete" : "backup",
        `Backups on ${node}: ${message}`,
        todo,
      ),
    ),
    ...paragraphs(disks).map(({ summary, cause }) => finding("warning", "status", summary, cause)),
    ...sampled.map(({ id, reason, advice }) => finding("warning", "status", `On ${id}, ${reason}.`, advice)),
    ...warnings.map((line) => finding(minor.includes(line) ? "notice" : "warning", "status", line, null)),
    ...paragraphs(adviceOn(picture).filter((line) => !toldApart.includes(line))).map(({ summary, cause }) =>
      finding("notice", "status", summary, cause),
    ),
  ];
}

/** `minor`: those of its warnings that are only worth a notice. */
export function statusFindings(seen: OfOne | OfShards, minor: readonly string[] = []): Finding[] {
  if (!("shards" in seen)) {
    return ofShard(seen, false, minor);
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
    ...seen.shards.flatMap((each) => ofShard(each, true, minor)),
    ...(ageSeconds > oldPointSeconds ? [oldPoint] : []),
  ];
}
