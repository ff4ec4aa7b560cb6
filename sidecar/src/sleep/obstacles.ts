/** When a leader may suspend its cluster, by its own status. Pure. */
import { readReport } from "@quorate/backup/backup-report.ts";
import type { ClusterRecord, SleepSettings } from "@quorate/config/cluster-record.ts";
import type { NodeStatus } from "@quorate/proto";
import { rulesetOf } from "../cluster/cohort-changes.ts";
import { workingNodes } from "../roles.ts";

/** A cluster that an operator has suspended doesn't stay awake for good after its next backup. */
const orderedIdleSeconds = 60;

/** Returns Infinity if the cluster never suspends itself. */
export function idleLimitMs(wish: SleepSettings | undefined, configuredSeconds: number | undefined): number {
  const seconds = wish?.afterSeconds ?? configuredSeconds ?? 0;
  return 1_000 * (seconds > 0 ? seconds : wish?.ordered === true ? orderedIdleSeconds : Infinity);
}

/** Nothing is repaired in a suspended cluster, so it must be whole before. */
export function cohortObstacles(status: NodeStatus): string[] {
  const ruleset = rulesetOf(status);
  if (ruleset === undefined || ruleset.intent !== undefined || status.pending !== null) {
    return ["the cohort is being changed"];
  }
  const working = workingNodes(status);
  const counts = (id: string): boolean =>
    status.followers.every(({ node, member, ignored }) => node !== id || (member && ignored === null));
  return ruleset.cohort
    .filter(({ id }) => !working.includes(id) || !counts(id))
    .map(({ id }) => `${id} doesn't stream from the leader`);
}

/**
 * Observers of a local cluster are neither in the ruleset nor among the record's nodes. `unknown` has an obstacle for
 * each one whose address isn't known.
 */
export function observersOf({ followers }: NodeStatus, { nodes, sleep }: ClusterRecord) {
  const known = new Map(Object.entries(sleep?.sidecars ?? {}));
  const ids = followers.flatMap(({ node, member }) =>
    member || nodes.some(({ id }) => id === node) ? [] : [node],
  );
  return {
    addresses: ids.flatMap((id) => known.get(id) ?? []),
    unknown: ids
      .filter((id) => !known.has(id))
      .map(
        (id) =>
          `${id} streams from the leader: stop it, or repeat "quorate cluster suspend" if it is a new observer`,
      ),
  };
}

/** Every node keeps all commits while it sleeps, so that any minority may be lost, and none needs older WAL. */
export function laggards({ followers }: NodeStatus, endLsn: bigint): string[] {
  return followers
    .filter(({ flushedLsn }) => (flushedLsn ?? 0n) < endLsn)
    .map(({ node }) => `${node} hasn't caught up`);
}

export function archiveObstacles({ backup }: NodeStatus): string[] {
  const report = readReport(backup);
  if (report === null) {
    return [];
  }
  const { archive, alarms } = report;
  return [
    ...alarms.map(({ message }) => `backups have an alarm: ${message}`),
    ...(archive?.restorable && archive.gap === null
      ? []
      : ["the leader hasn't found the archive complete yet"]),
  ];
}
