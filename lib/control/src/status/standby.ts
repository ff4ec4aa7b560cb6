/** Pure: how far the standby regions are behind, and what an operator must know about them. */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { formatStandby, regionsOf, type Standby, standbyOf } from "@quorate/consensus/regions.ts";
import { parseRuleset } from "@quorate/consensus/ruleset.ts";
import { parseLsn } from "@quorate/consensus/types.ts";
import type { NodeStatus } from "@quorate/proto";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";

export type RegionPicture = {
  readonly region: string;
  /** Of the cohort. */
  readonly nodes: readonly string[];
  readonly streaming: readonly string[];
  /** Committed WAL that a majority of them lacks. Null: there is no leader, or no majority streams. */
  readonly lagBytes: number | null;
};

export type StandbyPicture = Standby & { readonly regions: readonly RegionPicture[] };

/** Undefined: it is another policy. */
export function standbyPicture(
  rulesetText: string | undefined,
  leader: NodeStatus | undefined,
  nodes: readonly NodePicture[],
): StandbyPicture | undefined {
  const parsed = parseRuleset(rulesetText ?? "");
  const standby = parsed.ok ? standbyOf(parsed.ruleset) : undefined;
  if (!parsed.ok || standby === undefined) {
    return undefined;
  }
  const committed = leader?.commitLsn ?? 0n;
  // The leader's own word is of one moment. It also speaks for nodes that can't be asked from here.
  const lagOf = (id: string): number | undefined => {
    const node = nodes.find((each) => each.id === id);
    const follower = leader?.followers.find((each) => each.node === id && each.replyAgeMs < silentMs);
    const has =
      id === leader?.node ? committed : follower && (follower.flushedLsn ?? parseLsn(node?.flushedLsn ?? ""));
    return has === undefined || has === null || node?.counts === false
      ? undefined
      : Math.max(0, Number(committed - has));
  };
  const others = [...regionsOf(parsed.ruleset.cohort)].filter(([region]) => region !== standby.primary);
  const regions = others.map(([region, ids]) => {
    const lags = ids.flatMap((id) => lagOf(id) ?? []).sort((a, b) => a - b);
    const streaming = ids.filter((id) =>
      leader === undefined ? nodes.some((each) => each.id === id && each.streaming) : lagOf(id) !== undefined,
    );
    return { region, nodes: ids, streaming, lagBytes: lags[Math.floor(ids.length / 2)] ?? null };
  });
  return { ...standby, regions };
}

const silentMs = 3_000;

export function standbyLines({ standby, leader, nodes: all }: ClusterPicture): string[] {
  const lines = (standby?.regions ?? []).map(({ region, nodes, streaming, lagBytes }) => {
    const lag = lagBytes === null ? "its lag is unknown" : `${formatBytes(lagBytes)} behind`;
    const mode = standby?.sync ? "synchronous" : "asynchronous";
    // Only the leader can speak for a node that doesn't answer.
    const unknown =
      leader === null ? all.filter(({ id, problem }) => nodes.includes(id) && problem !== null) : [];
    const names = unknown.map(({ id }) => id).join(", ");
    const known = `${unknown.length > 0 ? "at least " : ""}${streaming.length} of ${nodes.length} nodes stream from region ${standby?.primary}`;
    const stream = unknown.length === nodes.length ? [] : [known];
    const parts = [lag, ...stream, ...(unknown.length > 0 ? [`no answer from ${names}`] : [])];
    return `standby region ${region} (${mode}): ${parts.join(", ")}`;
  });
  return lines.length === 0 ? [] : ["", ...lines];
}

export function standbyAlarms({ standby, leader, nodes, ruleset }: ClusterPicture): string[] {
  if (standby === undefined || leader === null) {
    return [];
  }
  if (standby.regions.length > 0) {
    return standby.regions.flatMap(({ region, lagBytes }) =>
      lagBytes === null
        ? `NO STANDBY: no majority of region ${region} streams, so it falls further behind.`
        : [],
    );
  }
  const areBack = nodes.some(
    ({ id, region, streaming }) => streaming && region !== standby.primary && !ruleset?.cohort.includes(id),
  );
  const advice = areBack
    ? ` If the others stay observers, run "quorate policy set ${formatStandby(standby)}".`
    : "";
  return [`NO STANDBY: all nodes of the cohort are in region ${standby.primary}.${advice}`];
}

/** While no write is possible: a region of which a majority answers. */
export function promotionAdvice({ standby, nodes, ruleset }: ClusterPicture): string[] {
  const others = standby?.regions ?? [];
  const primary = ruleset?.cohort.filter((id) => !others.some((each) => each.nodes.includes(id))) ?? [];
  const isUp = (id: string): boolean => nodes.some((node) => node.id === id && node.postgres === "running");
  const able = [{ region: standby?.primary, nodes: primary }, ...others].find(
    (each) => 2 * each.nodes.filter(isUp).length > each.nodes.length,
  );
  return others.length === 0 || able === undefined
    ? []
    : [`If the other region is lost: "quorate region promote ${able.region}". See docs/regions.md.`];
}
