/**
 * What a ruleset means for an operator: which failures it survives for writes and for a leader change, and the
 * smallest sets of nodes whose loss stops each. Sizes up to a bound are searched completely.
 */

import { type Checked, whyUnable } from "./checks.ts";
import { revokes } from "./era-plan.ts";
import { changeProblem } from "./observation.ts";
import { regionsOf, standbyOf } from "./regions.ts";
import { canFulfil, formatRule, type Rule, ruleNodes } from "./rule.ts";
import { cohortIds, eligibleLeaders, type Ruleset } from "./ruleset.ts";
import { compareIds, type NodeId } from "./types.ts";

export type Tolerance = {
  /** Any so many nodes may be lost. */
  readonly any: number;
  /** False: perhaps more; the sets were too many to look at all. */
  readonly exact: boolean;
  /** The smallest sets whose loss is too much; empty when none was found within the bound. */
  readonly smallest: readonly (readonly NodeId[])[];
};

export type LeaderExplanation = {
  readonly leader: NodeId;
  readonly rule: string;
  /** How many nodes hold every acknowledged transaction at least, the leader included. */
  readonly copies: number;
  /** Other nodes that may be lost while this leader continues to write. */
  readonly writes: Tolerance;
};

export type ZoneExplanation = {
  readonly zone: string;
  readonly nodes: readonly NodeId[];
  /** Leaders outside the zone that continue to write without it. */
  readonly writers: readonly NodeId[];
  /** Without the zone, can a leader be changed or appointed? Null when yes; else why not. */
  readonly failoverProblem: string | null;
};

export type RegionExplanation = Omit<ZoneExplanation, "zone"> & {
  readonly region: string;
  /** The other regions have every acknowledged transaction. */
  readonly isLossless: boolean;
};

export type RulesetExplanation = {
  readonly ruleset: Ruleset;
  readonly leaders: readonly LeaderExplanation[];
  /** Nodes, the old leader among them, that may be lost while a new leader can still be appointed. */
  readonly failover: Tolerance;
  readonly zones: readonly ZoneExplanation[];
  /** Empty if there is only one. */
  readonly regions: readonly RegionExplanation[];
  readonly warnings: readonly string[];
};

const maxSets = 20_000;
const maxShown = 12;

/** Sets of growing size; ends after the first size that has a hit, or at the bound. */
function tolerance(ids: readonly NodeId[], stops: (lost: ReadonlySet<NodeId>) => boolean): Tolerance {
  let looked = 0;
  for (let size = 1; size <= ids.length; size += 1) {
    const smallest: NodeId[][] = [];
    const choose = (from: number, chosen: NodeId[]): boolean => {
      if (chosen.length === size) {
        looked += 1;
        if (stops(new Set(chosen))) {
          smallest.push(chosen);
        }
        return looked <= maxSets;
      }
      for (let at = from; at <= ids.length - (size - chosen.length); at += 1) {
        const id = ids[at];
        if (id !== undefined && !choose(at + 1, [...chosen, id])) {
          return false;
        }
      }
      return true;
    };
    const complete = choose(0, []);
    if (smallest.length > 0) {
      return { any: size - 1, exact: true, smallest: smallest.slice(0, maxShown) };
    }
    if (!complete) {
      return { any: size - 1, exact: false, smallest: [] };
    }
  }
  return { any: ids.length, exact: true, smallest: [] };
}

function without(ids: readonly NodeId[], lost: ReadonlySet<NodeId>): Set<NodeId> {
  return new Set(ids.filter((id) => !lost.has(id)));
}

/** Whether every node is named once: then costs of subtrees just add up. */
function namesOnce(rule: Rule): boolean {
  const leaves = (each: Rule): number =>
    each.kind === "node" ? 1 : each.rules.reduce((sum, child) => sum + leaves(child), 0);
  return leaves(rule) === ruleNodes(rule).length;
}

/** The least number of nodes that fulfil the rule (or, with `block`, that stop it) when each node costs so much. */
function cheapest(rule: Rule, cost: (id: NodeId) => number, block: boolean): number {
  if (rule.kind === "node") {
    return cost(rule.id);
  }
  const costs = rule.rules.map((child) => cheapest(child, cost, block)).sort((a, b) => a - b);
  const needed = block ? costs.length - rule.k + 1 : rule.k;
  return costs.slice(0, needed).reduce((sum, each) => sum + each, 0);
}

/** The smallest number of nodes that hold what is durable under the leader, which holds everything itself. */
function copiesOf(ids: readonly NodeId[], leader: NodeId, rule: Rule): number {
  if (namesOnce(rule)) {
    return 1 + cheapest(rule, (id) => (id === leader ? 0 : 1), false);
  }
  if (canFulfil(rule, new Set([leader]))) {
    return 1;
  }
  const others = ids.filter((id) => id !== leader);
  return tolerance(others, (chosen) => canFulfil(rule, new Set(chosen).add(leader))).any + 2;
}

/** Other nodes that may be lost while this leader writes. */
function writesOf(ids: readonly NodeId[], leader: NodeId, rule: Rule): Tolerance {
  const others = ids.filter((id) => id !== leader);
  const found = tolerance(others, (lost) => !canFulfil(rule, without(ids, lost)));
  if (found.exact || !namesOnce(rule)) {
    return found;
  }
  const any = cheapest(rule, (id) => (id === leader ? Number.POSITIVE_INFINITY : 1), true) - 1;
  return { any: Math.min(any, others.length), exact: true, smallest: [] };
}

export function explainRuleset(ruleset: Ruleset): RulesetExplanation {
  const ids = cohortIds(ruleset).sort(compareIds);
  const leaders = eligibleLeaders(ruleset).flatMap((leader) => {
    const rule = ruleset.leaders.get(leader);
    if (rule === undefined) {
      return [];
    }
    const copies = copiesOf(ids, leader, rule);
    return [{ leader, rule: formatRule(rule), copies, writes: writesOf(ids, leader, rule) }];
  });
  const failover = tolerance(ids, (lost) => changeProblem([ruleset], without(ids, lost)) !== null);
  const zoneNames = [...new Set(ruleset.cohort.map((member) => member.zone))].sort(compareIds);
  const zones = zoneNames.map((zone) => explainZone(ruleset, ids, zone));
  const regions = explainRegions(ruleset, ids);
  const warnings = [...warningsFor(ruleset, leaders, failover, zones), ...regionWarnings(ruleset, regions)];
  return { ruleset, leaders, failover, zones, regions, warnings };
}

/** One of these nodes is fit to lead, and enough of the others could follow it. */
function hasFitLeader(
  ruleset: Ruleset,
  left: ReadonlySet<NodeId>,
  checks: ReadonlyMap<string, Checked>,
): boolean {
  const following = [...left].filter((id) => whyUnable(checks.get(id), "follow") === undefined);
  return [...ruleset.leaders].some(
    ([id, rule]) =>
      left.has(id) &&
      whyUnable(checks.get(id), "lead") === undefined &&
      canFulfil(rule, new Set([id, ...following])),
  );
}

/** Which of the nodes that work now may still be lost, so that writes go on: under this leader, or under a new one. */
export function marginOf(
  ruleset: Ruleset,
  leader: NodeId,
  working: ReadonlySet<NodeId>,
  checks: ReadonlyMap<string, Checked> = new Map(),
) {
  const members = ruleset.cohort.filter(({ id }) => working.has(id));
  const ids = members.map(({ id }) => id).sort(compareIds);
  const rule = ruleset.leaders.get(leader);
  const stops = (lost: ReadonlySet<NodeId>): boolean => {
    const left = without(ids, lost);
    const goesOn = left.has(leader) && rule !== undefined && canFulfil(rule, left);
    return !goesOn && (changeProblem([ruleset], left) !== null || !hasFitLeader(ruleset, left, checks));
  };
  const { any, smallest } = tolerance(ids, stops);
  const zones = [...Map.groupBy(members, ({ zone }) => zone)];
  return {
    nodes: any,
    vitalNodes: any === 0 ? smallest.flat() : [],
    vitalZones: zones.filter(([, those]) => stops(new Set(those.map(({ id }) => id)))).map(([zone]) => zone),
  };
}

function explainZone(ruleset: Ruleset, ids: readonly NodeId[], zone: string): ZoneExplanation {
  const nodes = ruleset.cohort.filter((member) => member.zone === zone).map((member) => member.id);
  return { zone, ...explainLoss(ruleset, ids, nodes) };
}

function explainRegions(ruleset: Ruleset, ids: readonly NodeId[]): RegionExplanation[] {
  const regions = [...regionsOf(ruleset.cohort)];
  return (regions.length === 1 ? [] : regions).map(([region, nodes]) => ({
    region,
    ...explainLoss(ruleset, ids, nodes),
    isLossless: revokes(ruleset, without(ids, new Set(nodes))),
  }));
}

/** Under standby-region an operator expects to promote. */
function regionWarnings(ruleset: Ruleset, regions: readonly RegionExplanation[]): string[] {
  if (standbyOf(ruleset) !== undefined) {
    return regions.length === 0 ? ["there is no standby: all nodes are in one region"] : [];
  }
  return regions.flatMap(({ region, writers, failoverProblem }) =>
    writers.length === 0 || failoverProblem !== null
      ? `the loss of region ${region} can stop all writes`
      : [],
  );
}

function explainLoss(
  ruleset: Ruleset,
  ids: readonly NodeId[],
  nodes: readonly NodeId[],
): Omit<ZoneExplanation, "zone"> {
  const left = without(ids, new Set(nodes));
  const writers = eligibleLeaders(ruleset).filter((leader) => {
    const rule = ruleset.leaders.get(leader);
    return left.has(leader) && rule !== undefined && canFulfil(rule, left);
  });
  return { nodes, writers, failoverProblem: changeProblem([ruleset], left) };
}

function warningsFor(
  ruleset: Ruleset,
  leaders: readonly LeaderExplanation[],
  failover: Tolerance,
  zones: readonly ZoneExplanation[],
): string[] {
  const warnings: string[] = [];
  for (const { leader, copies } of leaders) {
    if (copies === 1 && ruleset.cohort.length > 1) {
      warnings.push(`not durable: ${leader} may acknowledge a transaction that only ${leader} has`);
    }
  }
  for (const { zone, failoverProblem } of zones) {
    if (zones.length > 1 && failoverProblem !== null) {
      warnings.push(`durable, but not discoverable if zone ${zone} is cut off: ${failoverProblem}`);
    }
  }
  if (failover.any === 0 && ruleset.cohort.length > 1) {
    const single = failover.smallest.map((set) => set.join(", ")).join("; ");
    warnings.push(`the loss of one node stops every leader change: ${single}`);
  }
  if (leaders.length === 1 && ruleset.cohort.length > 1) {
    warnings.push(`only ${leaders[0]?.leader} may lead: if it is lost, no other node can`);
  }
  return warnings;
}

function formatTolerance({ any, exact, smallest }: Tolerance): string {
  const enough =
    any === 0
      ? "no loss"
      : `the loss of any ${any} node${any === 1 ? "" : "s"}${exact ? "" : ", perhaps more"}`;
  const sets = smallest.map((set) => `{${set.join(", ")}}`).join(" ");
  return sets === "" ? enough : `${enough}; too much: ${sets}`;
}

function formatLoss({ writers, failoverProblem }: Omit<ZoneExplanation, "zone">): string {
  const write = writers.length === 0 ? "no node could write" : `${writers.join(", ")} could write`;
  const change =
    failoverProblem === null ? "a leader can be elected" : `no leader can be elected (${failoverProblem})`;
  return `${write}; ${change}`;
}

/** `quorate policy explain`: lines of plain text. */
export function formatExplanation(explanation: RulesetExplanation): string[] {
  const { ruleset, leaders, failover, zones, regions, warnings } = explanation;
  const lines = [`policy ${ruleset.name}, ${ruleset.cohort.length} nodes: ${cohortIds(ruleset).join(", ")}`];
  for (const { leader, rule, copies, writes } of leaders) {
    lines.push(
      `${leader} as leader: durable when ${rule} have it, on at least ${copies} node${copies === 1 ? "" : "s"}`,
    );
    lines.push(`  writes survive ${formatTolerance(writes)}`);
  }
  lines.push(`leader changes survive ${formatTolerance(failover)}`);
  lines.push(...zones.map((each) => `without zone ${each.zone}: ${formatLoss(each)}`));
  for (const each of regions) {
    lines.push(`without region ${each.region}: ${formatLoss(each)}`);
    if (each.failoverProblem !== null) {
      const other = regions.find(({ region }) => region !== each.region)?.region;
      const command = standbyOf(ruleset) === undefined ? "cluster recover" : `region promote ${other}`;
      const loss = each.isLossless ? "loses nothing" : "may lose the newest commits";
      lines.push(`  "quorate ${command}" goes on, and ${loss}`);
    }
  }
  return [...lines, ...warnings.map((warning) => `WARNING ${warning}`)];
}
