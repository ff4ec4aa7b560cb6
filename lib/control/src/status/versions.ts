/** Pure: the lines of `quorate status` that come from the nodes' descriptions of themselves. */

import { runningRelease } from "@quorate/common";
import { isTooOld, oldestPeer } from "@quorate/common/upgrade-window.ts";
import type { Description } from "@quorate/proto/management.ts";
import { unfinishedChanges } from "../extensions/unfinished.ts";
import { growthOf, growthWarnings } from "../growth/view.ts";
import { jobStatuses, jobWarnings, presentJobs } from "../jobs/view.ts";
import { shellWord } from "../report.ts";
import { clockWarnings, type NodeClock } from "./clocks.ts";
import type { ClusterPicture } from "./cluster-status.ts";
import { securityNotes } from "./postgres-security.ts";

export function versionLines(described: readonly Pick<Description, "node" | "versions">[]): string[] {
  const parts = (["sidecar", "gateway", "orchestrator", "postgres"] as const).flatMap((part) => {
    const groups = Map.groupBy(
      described.filter(({ versions }) => versions[part] !== null),
      ({ versions }) => versions[part],
    );
    const texts = [...groups].map(([version, nodes]) =>
      nodes.length === described.length
        ? version
        : `${version} (${nodes.map(({ node }) => node).join(", ")})`,
    );
    return texts.length === 0 ? [] : [`${part} ${texts.join(" and ")}`];
  });
  return parts.length === 0 ? [] : [`versions: ${parts.join(", ")}`];
}

function sizeWarning(cohort: readonly string[], { nodes }: Description["record"]): string | false {
  const joining = nodes
    .filter(({ id, observer, leaving }) => observer !== true && leaving !== true && !cohort.includes(id))
    .map(({ id }) => id);
  const advice = (machine: string): string =>
    cohort.length + joining.length > 2
      ? `That ends when ${joining.join(" and ")} ${joining.length === 1 ? "has" : "have"} joined.`
      : `"quorate node add" lets ${machine} join.`;
  if (cohort.length === 1) {
    return `ONE COPY: only one node counts, so there is no failover. ${advice("a machine")}`;
  }
  return (
    cohort.length === 2 && `TWO NODES: writes stop if either of them fails. ${advice("a third machine")}`
  );
}

export function warningsOf(
  { ruleset, backup }: ClusterPicture,
  described: readonly (Description & NodeClock)[],
  upgraded = "cluster",
): string[] {
  const record = described.map((each) => each.record).sort((a, b) => b.version - a.version)[0];
  if (record === undefined) {
    return [];
  }
  const joined = record.nodes.length > 0;
  const tooOld = described.filter(({ versions }) => isTooOld(versions.sidecar));
  const upgradable = described.filter(
    ({ versions }) => versions.installed !== versions.sidecar && !isTooOld(versions.sidecar),
  );
  const jobs = jobStatuses(presentJobs(described));
  const hasJob = jobs.some(({ state }) => state === "running" || state === "interrupted");
  const unfinished = hasJob ? [] : unfinishedChanges(record);
  return [
    ...clockWarnings(described),
    ...jobWarnings(jobs),
    ...growthWarnings(growthOf(described)),
    joined && sizeWarning(ruleset?.cohort ?? [], record),
    joined && backup === null && 'NO BACKUPS: add them with "quorate backup set".',
    ...unfinished,
    record.previousSettings !== null &&
      !hasJob &&
      unfinished.length === 0 &&
      'New settings are stored, but their rollout has not ended. To finish it, repeat "quorate apply" or "quorate cluster set" without --no-restart.',
    ...record.nodes.map(
      ({ id, leaving }) =>
        leaving === true &&
        !hasJob &&
        `${id} is leaving. If "quorate node remove" was interrupted, run it again.`,
    ),
    ...tooOld.map(
      ({ node, versions }) =>
        `${node} runs Quorate ${versions.sidecar}, which must not run beside ${runningRelease}. Upgrade through ${oldestPeer.release}, or with a stop (docs/upgrade.md).`,
    ),
    ...upgradable.map(
      ({ node, versions }) =>
        `${node} has ${versions.installed} installed: "quorate ${upgraded} upgrade" starts it.`,
    ),
    ...described
      .flatMap(({ asciiDatabases = [] }) => asciiDatabases)
      .map(
        (name) =>
          `In the database ${name}, text search and pg_trgm know only ASCII letters. To change that: quorate database fix-ctype ${shellWord(name)}`,
      ),
    ...securityNotes(described.map(({ versions }) => versions.postgres)),
    ...described.flatMap(({ node, warnings }) => warnings.map((warning) => `${node}: ${warning}`)),
  ].filter((line) => line !== false);
}
