/** Pure: all shards on one page, for people and for --json. */

import { ago } from "@quorate/backup/backup-report.ts";
import type { GrowthReport } from "@quorate/config/growth.ts";
import type { PointState } from "@quorate/config/restore-points.ts";
import type { Doubt } from "@quorate/proto/shards.ts";
import { growthLines } from "../growth/view.ts";
import { type JobStatus, runningJobLines, type WorkflowStatus, workflowLines } from "../jobs/view.ts";
import { alarmsOn, isLeaderUnknown, isSuspended } from "../status/advice.ts";
import { type ClusterPicture, formatTable, isWhole, lagOf, withVerdicts } from "../status/cluster-status.ts";
import { lowDisks } from "../status/disk-advice.ts";
import { contenders } from "../status/no-leader.ts";
import { standbyLines } from "../status/standby.ts";
import { failingClientLines, warningLines } from "../status/warning-advice.ts";

export type ShardPicture = {
  readonly picture: ClusterPicture;
  /** Null: its leader doesn't say. */
  readonly inDoubt: readonly Doubt[] | null;
  readonly warnings: readonly string[];
  readonly jobs?: readonly JobStatus[] | undefined;
  readonly workflows?: readonly WorkflowStatus[] | undefined;
  readonly growth?: GrowthReport | undefined;
  /** Only the leader of home knows it. */
  readonly restorePoint?: PointState | undefined;
};

const maxShown = 20;
/** As in the alert QuorateRestorePointOld. */
export const oldPointSeconds = 300;

const answers = ({ picture }: ShardPicture): boolean => picture.nodes.some(({ problem }) => problem === null);

function rowOf(shard: ShardPicture, at: number): string[] {
  const { picture, inDoubt } = shard;
  const { cluster, leader, term, nodes, commitLsn, backup } = picture;
  const working = nodes.filter(
    ({ id, streaming, role }) => id === leader || streaming || (leader === null && role === "suspended"),
  );
  const none = isSuspended(picture) ? "suspended" : isLeaderUnknown(picture) ? "LEADER UNKNOWN" : "NO LEADER";
  const trouble = leader === null ? none : isWhole(picture) ? [] : "nodes are missing";
  const refusing = nodes.filter(({ refusesSessions }) => refusesSessions).map(({ id }) => id);
  return [
    cluster,
    leader ?? "-",
    answers(shard) ? String(term) : "-",
    `${isLeaderUnknown(picture) ? "at least " : ""}${working.length} of ${nodes.length}`,
    lagOf(
      nodes
        .filter((node) => node.replayDelaySeconds === undefined)
        .sort((a, b) => (b.lagBytes ?? -1) - (a.lagBytes ?? -1))[0] ?? {},
    ),
    commitLsn ?? "-",
    String(inDoubt?.length ?? (isSuspended(picture) ? "-" : "?")),
    [
      at === 0 ? "home" : [],
      answers(shard) ? trouble : "NO NODE ANSWERS",
      refusing.length === 0 ? [] : `NO SESSIONS on ${refusing.join(" and ")}`,
      backup === null && answers(shard) ? "no backups" : [],
    ]
      .flat()
      .join(", "),
  ];
}

function doubtLines(shards: readonly ShardPicture[]): string[] {
  const all = shards
    .flatMap(({ picture, inDoubt }) => (inDoubt ?? []).map((doubt) => ({ shard: picture.cluster, ...doubt })))
    .sort((a, b) => b.ageMs - a.ageMs);
  const lines = all
    .slice(0, maxShown)
    .map(
      ({ shard, database, name, ageMs, why }) =>
        `  ${shard}, ${database}, for ${Math.floor(ageMs / 1_000)} s: ${why}\n    ${name}`,
    );
  const more = all.length > maxShown ? [`  and ${all.length - maxShown} more`] : [];
  return all.length === 0
    ? []
    : ["Transactions in doubt keep their locks (docs/scale-out.md):", ...lines, ...more, ""];
}

function pointLines(home: ShardPicture | undefined, nowMs: number): string[] {
  if (home?.restorePoint === undefined) {
    return home?.picture.backup
      ? ["newest restore point: unknown until the leader of the home shard has checked", ""]
      : [];
  }
  const { newest, completeUntil, ageSeconds, problem } = home.restorePoint;
  const lost = newest === null ? "only separate copies of the shards" : "no later commit";
  const until =
    completeUntil && `${completeUntil.slice(0, 19).replace("T", " ")} UTC (${ago(completeUntil, nowMs)})`;
  return [
    ...(until === null ? [] : [`restorable: all shards together, until ${until}`]),
    `newest restore point: ${newest === null ? "none yet" : `${newest.name}, ${ago(newest.at, nowMs)}`}`,
    ...(problem === null ? [] : [`  the next one waits: ${problem}`]),
    ...(ageSeconds > oldPointSeconds
      ? [`ALARM restore_point_old: if the cluster is lost now, ${lost} can be restored`]
      : []),
    "",
  ];
}

function summaryOf(shards: readonly ShardPicture[]): string {
  const asleep = shards.filter(({ picture }) => isSuspended(picture)).length;
  const leaderless = shards.filter(({ picture }) => picture.leader === null).length - asleep;
  if (leaderless > 0) {
    return `${leaderless} WITHOUT A KNOWN LEADER`;
  }
  return asleep === 0
    ? "each has a leader"
    : `${asleep === shards.length ? "all" : asleep} suspended until a client connects`;
}

export function formatShards(shards: readonly ShardPicture[], nowMs = Date.now()): string {
  const named = (lines: (shard: ShardPicture) => readonly string[]): string[] => {
    const all = shards.flatMap((shard) => lines(shard).map((line) => `${shard.picture.cluster}: ${line}`));
    return all.length === 0 ? [] : [...all, ""];
  };
  return [
    ...named(({ picture }) => failingClientLines(picture)),
    ...named(({ picture }) => alarmsOn(picture).slice(failingClientLines(picture).length)),
    `${shards.length} shards: ${summaryOf(shards)}`,
    "",
    ...formatTable([
      ["SHARD", "LEADER", "TERM", "NODES", "LAG", "COMMIT LSN", "IN DOUBT", "NOTE"],
      ...shards.map(rowOf),
    ]),
    "",
    ...named(({ picture }) => standbyLines(picture).slice(1)),
    ...named(({ picture }) => [...contenders(picture), ...lowDisks(picture), ...warningLines(picture)]),
    ...pointLines(shards[0], nowMs),
    ...growthLines(shards[0]?.growth).flatMap((line) => [line, ""]),
    ...doubtLines(shards),
    ...named(({ jobs = [], workflows = [], warnings }) => [
      ...runningJobLines(jobs),
      ...workflowLines(workflows),
      ...warnings,
    ]),
    '"quorate status --shard NAME" shows the nodes and backups of a shard.',
  ].join("\n");
}

/** Each shard as `quorate status --json` shows a cluster. */
export function shardsStatus(shards: readonly ShardPicture[]) {
  return {
    home: shards[0]?.picture.cluster,
    restorePoint: shards[0]?.restorePoint ?? null,
    shards: shards.map(({ picture, restorePoint: _, ...more }) => ({ ...withVerdicts(picture), ...more })),
  };
}
