/**
 * What a set of recruited nodes allows: revocation (no leader of an older term can commit anything more), candidacy
 * (one of them can lead), discovery (the newest log), and the choice of the candidate.
 */

import { isUnable, lowest, soonestReady } from "./fitness.ts";
import { byPreference, type Preference } from "./leadership.ts";
import type { FenceReport, RulesetText } from "./node-types.ts";
import { canBlock, canFulfil, formatRule, type Rule, ruleNodes } from "./rule.ts";
import {
  allNodes,
  type CohortNode,
  countsUnder,
  distinctRulesets,
  eligibleLeaders,
  type Ruleset,
} from "./ruleset.ts";
import { mostBehindBytes, prefersSlots, type SlotHolder, withMostSlots } from "./slot-preference.ts";
import {
  assert,
  compareIds,
  comparePositions,
  formatLsn,
  formatPosition,
  type Lsn,
  type NodeId,
  type Position,
  type Term,
} from "./types.ts";

/** What a recruited node holds; it can't change under any older term, since the promise came first. */
export type Report = SlotHolder & {
  readonly node: NodeId;
  readonly position: Position;
  readonly commitLsn: Lsn;
  /** See FenceReport. */
  readonly lostUpTo?: Position;
  /** Applied; null only on a node of a cluster that has no ruleset yet. */
  readonly ruleset: RecordedRuleset | null;
  /** Ruleset records in the log beyond what is applied, oldest first. */
  readonly tailRulesets: readonly RecordedRuleset[];
  /** False on an ex-leader that would have to restart before it could lead. Absent: true. */
  readonly inRecovery?: boolean;
  /** Which life of the node reports; a ruleset that names another one doesn't count it. */
  readonly incarnation?: string;
  /** For how much longer a leader may answer reads by what this node confirmed (leaseLeftMs). Absent: 0. */
  readonly leaseMs?: number;
  /** For how long its Postgres has been running; 0 while it isn't consistent. Absent: long. */
  readonly upMs?: number;
};

/** `recordedAt`: term and end of its record, as far as the node tells. */
export type RecordedRuleset = Ruleset & { readonly recordedAt?: Position };

export type Reports = ReadonlyMap<NodeId, Report>;

/** The preference only breaks a tie. */
export type CandidateWish = Preference & {
  /** The operator's choice: this node or none. */
  readonly only?: NodeId;
};

export type Shortage =
  | { readonly kind: "no_report" }
  | { readonly kind: "no_ruleset" }
  | { readonly kind: "lost_wal"; readonly node: NodeId; readonly lsn: Lsn }
  | {
      readonly kind: "revocation";
      readonly version: number;
      readonly leader: NodeId;
      readonly rule: Rule;
      readonly missing: readonly NodeId[];
    }
  | { readonly kind: "candidacy"; readonly candidates: readonly CandidateShortage[] };

export type CandidateShortage = {
  readonly node: NodeId;
  readonly version: number;
  readonly why: "not_recruited" | "replaced" | "not_eligible" | "too_few";
  readonly missing: readonly NodeId[];
};

export type Verdict =
  | {
      readonly ok: true;
      readonly rulesets: readonly Ruleset[];
      readonly newest: Report;
      readonly candidate: Report;
      /** Valid candidates that need no restart and are steady, best first. */
      readonly fit: readonly Report[];
      /** All valid candidates, best first by their logs. */
      readonly valid: readonly Report[];
      /** The choice by the logs alone, and why it wasn't taken. */
      readonly passedOver?: string;
    }
  | {
      readonly ok: false;
      readonly rulesets: readonly Ruleset[];
      readonly newest: Report | null;
      readonly shortages: readonly Shortage[];
    };

/** Discovery: the highest position. Equal ones are sorted by id, so that every coordinator names the same node. */
export function mostAdvanced(reports: Reports): Report | null {
  let best: Report | null = null;
  for (const report of reports.values()) {
    const order = best === null ? 1 : comparePositions(report.position, best.position);
    if (order > 0 || (order === 0 && best !== null && compareIds(report.node, best.node) < 0)) {
      best = report;
    }
  }
  return best;
}

/** What a node reported, as the coordinator judges it. `read` must not take a text that it can't read for none. */
export function reportFrom(
  node: NodeId,
  fence: FenceReport,
  read: (text: RulesetText) => RecordedRuleset,
): Report {
  const { position, commitLsn, ruleset, tailRulesets, inRecovery = true, leaseMs = 0 } = fence;
  const { incarnation, upMs, appliedLsn, lostUpTo } = fence;
  return {
    node,
    position,
    commitLsn,
    ruleset: ruleset === null ? null : read(ruleset),
    tailRulesets: tailRulesets.map(read),
    inRecovery,
    leaseMs,
    ...(incarnation === undefined ? {} : { incarnation }),
    ...(upMs === undefined ? {} : { upMs }),
    ...(appliedLsn === undefined ? {} : { appliedLsn }),
    ...(lostUpTo === undefined ? {} : { lostUpTo }),
  };
}

/** Every ruleset that a report names: the applied one and each in its tail, oldest first. */
export function rulesetsOf(report: Report): Ruleset[] {
  return distinctRulesets([...(report.ruleset === null ? [] : [report.ruleset]), ...report.tailRulesets]);
}

/**
 * The rulesets of the newest log that may still count, oldest first. Those before one that is known to be durable
 * don't count. There are two proofs: a recruited node has applied that very record (same term, same LSN), or the log
 * continues to another ruleset record. A leader writes one only when the one before is durable, and the first of its
 * term only when its term record, and so everything before it, is durable. A commit LSN alone is no proof: among too
 * few recruited nodes, it may belong to another branch than the newest log.
 */
export function countingRulesets(newest: Report, reports: Reports): Ruleset[] {
  const applied = new Set<string>();
  for (const { ruleset } of reports.values()) {
    if (ruleset?.recordedAt !== undefined) {
      applied.add(formatPosition(ruleset.recordedAt));
    }
  }
  let first = -1;
  for (const [index, { recordedAt }] of newest.tailRulesets.entries()) {
    const next = newest.tailRulesets[index + 1]?.recordedAt;
    if (recordedAt !== undefined && (applied.has(formatPosition(recordedAt)) || next !== undefined)) {
      first = index;
    }
  }
  return first < 0 ? rulesetsOf(newest) : distinctRulesets(newest.tailRulesets.slice(first));
}

/**
 * Data that release 0.3 has replayed beside 0.4 lacks the rulesets that stock PostgreSQL skips. After a copy from
 * the archive such a node may have the newest log, and report superseded rules. What another node has applied counts all the same.
 */
function missedRulesets(newest: Report, reports: Reports): Ruleset[] {
  const known = Math.max(...rulesetsOf(newest).map(({ version }) => version));
  return [...reports.values()]
    .flatMap(({ ruleset }) => (ruleset !== null && ruleset.version > known ? [ruleset] : []))
    .sort((a, b) => a.version - b.version);
}

export type JudgeInput = {
  readonly reports: Reports;
  /** The ruleset that this leader change introduces. It is checked like those that were found. */
  readonly newRuleset?: Ruleset | undefined;
  readonly wish?: CandidateWish | undefined;
  /** How often each node has failed as a candidate lately. */
  readonly failures?: ReadonlyMap<NodeId, number> | undefined;
  readonly replaySlackBytes?: bigint | undefined;
};

/** After so many failures of a candidate, the others get their turn. */
const attemptsInTurn = 2;

/**
 * The validation of a leader change, and its candidate. The logs decide on the set. Among its valid candidates, the first
 * choice gives way if it keeps failing, fails a check, or has much more to replay (fitness.ts).
 */
export function judge(input: JudgeInput): Verdict {
  const byLogs = judgeLogs(input);
  if (!byLogs.ok) {
    return byLogs;
  }
  const turn = ({ node }: Report): number => Math.floor((input.failures?.get(node) ?? 0) / attemptsInTurn);
  const handicap = (report: Report): number => 2 * turn(report) + Number(isUnable(report));
  const least = ({ valid }: Verdict & { ok: true }): number => Math.min(...valid.map(handicap));
  // The smaller set may have left out the only candidate that is well.
  const all = judgeSet(input);
  const verdict = all.ok && least(all) < least(byLogs) ? all : byLogs;
  const { newest } = verdict;
  const best = lowest(verdict.valid, handicap);
  // If all have just started, none of them is quicker for that.
  const recovers = ({ upMs }: Report): boolean => upMs === 0 && verdict.valid.some((each) => each.upMs !== 0);
  // A node that isn't consistent serves no fetch, and an ex-leader replays all since its last checkpoint.
  const startsAtOnce = (report: Report): boolean =>
    report.inRecovery !== false &&
    !recovers(report) &&
    (!recovers(newest) || comparePositions(report.position, newest.position) === 0);
  const candidate = soonestReady(
    best[0] ?? verdict.candidate,
    best.filter(startsAtOnce),
    newest.position.lsn,
    (report) => (verdict.fit.includes(report) ? 0n : mostBehindBytes),
    input.replaySlackBytes,
  );
  const first = byLogs.candidate;
  const why = best.includes(first)
    ? "has more to replay"
    : turn(first) > turn(candidate)
      ? "has failed repeatedly"
      : "fails a check";
  const fit = verdict.fit.filter((report) => best.includes(report));
  return {
    ...verdict,
    candidate,
    fit,
    ...(candidate === first ? {} : { passedOver: `${first.node} ${why}` }),
  };
}

/**
 * When the candidate would have to fetch what only some of the recruited nodes hold, a smaller set is looked for that is
 * valid without them, as if they had not answered: what they hold beyond it was never durable, and they may be out of
 * the candidate's reach (a leader whose replication is cut off answers us, too). If no such set has a steady
 * candidate, the search is repeated with the newest log before steadiness, because a node that has just started is a
 * smaller risk than a fetch.
 */
function judgeLogs(input: JudgeInput): Verdict {
  const all = judgeSet(input);
  if (!all.ok || comparePositions(all.candidate.position, all.newest.position) === 0) {
    return all;
  }
  const reports = [...input.reports].sort(([, a], [, b]) => comparePositions(b.position, a.position));
  for (const steadyFirst of [true, false]) {
    for (const [, { position: end }] of reports) {
      const some = new Map(reports.filter(([, { position }]) => comparePositions(position, end) <= 0));
      const verdict = judgeSet({ ...input, reports: some }, { steadyFirst });
      if (verdict.ok && comparePositions(verdict.candidate.position, verdict.newest.position) === 0) {
        return verdict;
      }
    }
  }
  return judgeSet(input, { steadyFirst: false });
}

/** Everything is checked against every ruleset that may count. */
function judgeSet({ reports, newRuleset, wish = {} }: JudgeInput, order: RankOrder = {}): Verdict {
  const newest = mostAdvanced(reports);
  if (newest === null) {
    return { ok: false, rulesets: [], newest, shortages: [{ kind: "no_report" }] };
  }
  const rulesets = distinctRulesets([
    ...countingRulesets(newest, reports),
    ...missedRulesets(newest, reports),
    ...(newRuleset === undefined ? [] : [newRuleset]),
  ]);
  if (rulesets.length === 0) {
    return { ok: false, rulesets, newest, shortages: [{ kind: "no_ruleset" }] };
  }
  const shortages: Shortage[] = rulesets.flatMap((ruleset) =>
    revocationShortages(ruleset, countedUnder(ruleset, reports)),
  );
  shortages.push(...lostWalShortages(newest, reports));
  const candidates = rankCandidates(rulesets, reports, wish, order);
  const candidate = candidates[0];
  if (candidate === undefined) {
    shortages.push({ kind: "candidacy", candidates: candidateShortages(rulesets, reports, wish) });
  }
  if (shortages.length > 0 || candidate === undefined) {
    return { ok: false, rulesets, newest, shortages };
  }
  const steadies = steadyOnes(reports);
  const fit = candidates.filter((report) => report.inRecovery !== false && steadies.has(report));
  return { ok: true, rulesets, newest, candidate, fit, valid: candidates };
}

/** The candidate of this attempt: the verdict's, or another valid one of the same set that slot-preference.ts prefers. */
export function candidateFor(attempt: Term, { newest, candidate, fit }: Verdict & { ok: true }): Report {
  const { term, lsn } = newest.position;
  const others = fit.filter(({ position }) => position.term === term);
  return prefersSlots(attempt, term) ? withMostSlots(candidate, others, lsn) : candidate;
}

/** The recruited nodes that count under the ruleset: not a node that has lost its disk since, or that replaces one. */
export function countedUnder(ruleset: Ruleset, reports: Reports): Set<NodeId> {
  const counted = new Set<NodeId>();
  for (const report of reports.values()) {
    if (countsUnder(ruleset, report.node, report.incarnation)) {
      counted.add(report.node);
    }
  }
  return counted;
}

/** I2, revoked: every eligible leader is recruited itself, or can't fulfil its rule without a recruited node. */
function revocationShortages(ruleset: Ruleset, recruited: ReadonlySet<NodeId>): Shortage[] {
  const shortages: Shortage[] = [];
  for (const leader of eligibleLeaders(ruleset)) {
    const rule = ruleset.leaders.get(leader);
    assert(rule !== undefined, "an eligible leader has a rule");
    if (!recruited.has(leader) && !canBlock(rule, recruited)) {
      const missing = [...new Set([leader, ...ruleNodes(rule)])].filter((id) => !recruited.has(id));
      shortages.push({ kind: "revocation", version: ruleset.version, leader, rule, missing });
    }
  }
  return shortages;
}

/** I2: a node with damaged WAL may be the only one of a commit's quorum that is recruited. */
function lostWalShortages(newest: Report, reports: Reports): Shortage[] {
  return [...reports.values()].flatMap(({ node, lostUpTo }) =>
    lostUpTo !== undefined && comparePositions(lostUpTo, newest.position) > 0
      ? { kind: "lost_wal", node, lsn: lostUpTo.lsn }
      : [],
  );
}

/** I8, reachable: a candidate must be eligible under every ruleset that may count, and find its quorum among the recruited under each. */
function candidacyProblem(
  id: NodeId,
  rulesets: readonly Ruleset[],
  reports: Reports,
): CandidateShortage | null {
  // A node acknowledges as a member or not at all. So if one of the rulesets doesn't count it, it helps under none.
  const recruited = new Set(reports.keys());
  for (const ruleset of rulesets) {
    const counted = countedUnder(ruleset, reports);
    for (const each of recruited) {
      if (!counted.has(each)) {
        recruited.delete(each);
      }
    }
  }
  for (const ruleset of rulesets) {
    const rule = ruleset.leaders.get(id);
    if (rule === undefined) {
      return { node: id, version: ruleset.version, why: "not_eligible", missing: [] };
    }
    if (!recruited.has(id)) {
      const why = reports.has(id) ? "replaced" : "not_recruited";
      return { node: id, version: ruleset.version, why, missing: [id] };
    }
    if (!canFulfil(rule, recruited)) {
      const missing = ruleNodes(rule).filter((other) => !recruited.has(other));
      return { node: id, version: ruleset.version, why: "too_few", missing };
    }
  }
  return null;
}

function candidateShortages(
  rulesets: readonly Ruleset[],
  reports: Reports,
  wish: CandidateWish,
): CandidateShortage[] {
  const wanted = wish.only === undefined ? allNodes(rulesets) : [wish.only];
  return wanted
    .map((id) => candidacyProblem(id, rulesets, reports))
    .filter((problem) => problem !== null)
    .filter((problem) => wish.only !== undefined || problem.why !== "not_eligible");
}

/**
 * A Postgres that has just been started may not be consistent for a long time, has cold caches, and may fail again by what
 * it failed by before. Just: a moment ago, and much later than another one.
 */
const steadyMs = 10_000;

function steadyOnes(reports: Reports): ReadonlySet<Report> {
  const all = [...reports.values()];
  const longestMs = Math.max(...all.map(({ upMs = steadyMs }) => upMs));
  const enoughMs = Math.min(steadyMs, longestMs / 2);
  return new Set(all.filter(({ upMs = steadyMs }) => upMs >= enoughMs));
}

export type RankOrder = {
  /** Whether steadiness comes before the newest log. Absent: yes. */
  readonly steadyFirst?: boolean;
};

/** The valid candidates, best first: no restart needed, steady, newest log, the wished zone, priority, id. */
export function rankCandidates(
  rulesets: readonly Ruleset[],
  reports: Reports,
  wish: CandidateWish,
  { steadyFirst = true }: RankOrder = {},
): Report[] {
  const places = new Map<NodeId, CohortNode>();
  for (const ruleset of rulesets) {
    for (const member of ruleset.cohort) {
      places.set(member.id, member);
    }
  }
  const ready = (report: Report) => (report.inRecovery === false ? 0 : 1);
  const steadies = steadyOnes(reports);
  const steady = (report: Report) => (steadies.has(report) ? 1 : 0);
  const place = ({ node: id }: Report) => places.get(id) ?? { id, zone: "" };
  return [...reports.values()]
    .filter((report) => wish.only === undefined || report.node === wish.only)
    .filter((report) => candidacyProblem(report.node, rulesets, reports) === null)
    .sort(
      (a, b) =>
        ready(b) - ready(a) ||
        (steadyFirst ? steady(b) - steady(a) : 0) ||
        comparePositions(b.position, a.position) ||
        steady(b) - steady(a) ||
        byPreference(wish, place(a), place(b)) ||
        compareIds(a.node, b.node),
    );
}

/** Nodes that the rulesets of a report name, and that have not been asked yet. */
export function furtherNodes(reports: Reports, asked: ReadonlySet<NodeId>): NodeId[] {
  const named = [...reports.values()].flatMap((report) => allNodes(rulesetsOf(report)));
  return [...new Set(named)].filter((id) => !asked.has(id)).sort(compareIds);
}

/** In words, exactly which nodes are missing for what. */
export function explainShortage(shortage: Shortage): string {
  switch (shortage.kind) {
    case "no_report":
      return "no node could be recruited";
    case "no_ruleset":
      return "the node with the newest log knows no ruleset: the cluster was never bootstrapped";
    case "lost_wal":
      return `${shortage.node} has lost committed WAL up to ${formatLsn(shortage.lsn)}, and no recruited node has it. Bring the other nodes back. Otherwise commits are lost: switch the machine of ${shortage.node} off and run "quorate cluster recover", or restore a backup`;
    case "revocation": {
      const others = shortage.missing.filter((id) => id !== shortage.leader);
      const block =
        others.length === 0
          ? ""
          : `, or enough of ${others.join(", ")} to block ${formatRule(shortage.rule)}`;
      return `revocation: ${shortage.leader} could still lead under ruleset ${shortage.version} (missing: ${shortage.leader} itself${block})`;
    }
    case "candidacy":
      if (shortage.candidates.length === 0) {
        return "candidacy: no node may lead under all rulesets that may count; an intermediate ruleset is needed";
      }
      return `candidacy: ${shortage.candidates.map(explainCandidate).join("; ")}`;
    default:
      return shortage satisfies never;
  }
}

function explainCandidate(shortage: CandidateShortage): string {
  switch (shortage.why) {
    case "not_recruited":
      return `${shortage.node} is not recruited`;
    case "replaced":
      return `${shortage.node} has another incarnation than ruleset ${shortage.version} counts, because it lost its disk`;
    case "not_eligible":
      return `${shortage.node} may not lead under ruleset ${shortage.version}`;
    case "too_few":
      return `${shortage.node} lacks its quorum under ruleset ${shortage.version} (missing: some of ${shortage.missing.join(", ")})`;
    default:
      return shortage.why satisfies never;
  }
}
