/** How an attempt of a coordinator fails, and what the next one learns from that. */

import type { Attempt, ChangeRequest, CoordinatorState, Plan } from "./coordinator-types.ts";
import { backoffMs } from "./coordinator-words.ts";
import type { Work } from "./coordinator-work.ts";
import { avoidableFetchTimeoutMs, isAvoidable, judgeWithSources } from "./fetch-source.ts";
import { explainShortage, type JudgeInput, type Shortage, type Verdict } from "./recruitment.ts";
import { comparePositions, type NodeId } from "./types.ts";

/** Every leader writes a ruleset record. */
function lastLedTerm({ reports }: Attempt): number {
  return Math.max(0, ...[...reports.values()].map(({ ruleset }) => ruleset?.recordedAt?.term ?? 0));
}

type Counts = ReadonlyMap<NodeId, number>;

/** How often each node has failed this coordinator since a node last led: as its candidate, and as a source. */
function recentFailures(
  { candidates }: CoordinatorState,
  attempt: Attempt,
): { readonly failures: Counts; readonly sources: Counts } {
  const recent = (candidates?.sinceTerm ?? -1) >= lastLedTerm(attempt) ? candidates : undefined;
  return { failures: recent?.failures ?? new Map(), sources: recent?.sources ?? new Map() };
}

export const failuresOfCandidates = (state: CoordinatorState, attempt: Attempt): Counts =>
  recentFailures(state, attempt).failures;

const oneMore = (counts: Counts, id: NodeId): Counts => new Map(counts).set(id, (counts.get(id) ?? 0) + 1);

function judgeInputOf({ attempt, state }: Work): JudgeInput {
  const { request, reports } = attempt;
  const wish = {
    ...(request.candidate === undefined ? {} : { only: request.candidate }),
    zone: request.preferZone,
    priorities: request.priorities,
  };
  const failures = failuresOfCandidates(state, attempt);
  const { replaySlackBytes } = state.options;
  return { reports, newRuleset: request.newRuleset, wish, failures, replaySlackBytes };
}

/** What the recruited nodes allow, in view of what has failed so far. */
export function verdictOf(work: Work): Verdict {
  const { request } = work.attempt;
  const verdict = judgeWithSources(judgeInputOf(work), recentFailures(work.state, work.attempt).sources);
  if (
    verdict.newest !== null &&
    verdict.newest.ruleset === null &&
    verdict.newest.tailRulesets.length === 0 &&
    request.bootstrap !== true
  ) {
    return { ok: false, rulesets: [], newest: verdict.newest, shortages: [{ kind: "no_ruleset" }] };
  }
  return verdict;
}

/** A new era keeps as much of the old one as it can, so its newest log is never given up for the sake of time. */
export function canAvoidSource(work: Work, source: NodeId): boolean {
  const { sources } = recentFailures(work.state, work.attempt);
  return work.attempt.request.era === undefined && isAvoidable(judgeInputOf(work), sources, source);
}

export function fetchTimeoutMs(work: Work, { isSourceAvoidable }: Plan): number {
  const usualMs = work.state.options.fetchTimeoutMs;
  return isSourceAvoidable === true ? Math.min(usualMs, work.allowed(avoidableFetchTimeoutMs)) : usualMs;
}

/**
 * Whether the plan elects the leader that has failed, or fetches from it. Such a plan is likely to fail too, and slowly:
 * a leader whose replication is cut off still answers the coordinator, often sooner than its followers do.
 */
export function needsReplacedLeader(
  { candidate, newest }: Verdict & { ok: true },
  request: ChangeRequest,
): boolean {
  const fetches = comparePositions(candidate.position, newest.position) < 0;
  const needed = fetches ? [candidate.node, newest.node] : [candidate.node];
  return request.candidate === undefined && needed.some((node) => node === request.leader?.node);
}

export function failForShortages(work: Work, shortages: readonly Shortage[]): void {
  const unanswered = [...work.attempt.asked].filter(
    (id) => !work.attempt.reports.has(id) && !work.attempt.failures.has(id),
  );
  const reasons = shortages.map(explainShortage);
  for (const [id, failure] of work.attempt.failures) {
    reasons.push(`${id}: ${failure}`);
  }
  for (const id of unanswered) {
    reasons.push(`${id}: no answer within ${work.recruitTimeoutMs} ms`);
  }
  fail(work, reasons.join(". "), shortages);
}

export function fail(
  work: Work,
  reason: string,
  shortages: readonly Shortage[],
  more?: { logGrew?: true; avoidsSource?: true },
): void {
  const { attempt } = work;
  const failedAttempts = work.state.failedAttempts + 1;
  const retryAfterMs = backoffMs(failedAttempts, attempt.request.jitter, work.state.options);
  work.note(`term ${attempt.term} failed: ${reason}`);
  const { phase } = attempt;
  if (phase.kind !== "recruiting" && more?.logGrew !== true) {
    const { failures, sources } = recentFailures(work.state, attempt);
    // Nobody can tell which end of a fetch was at fault. The candidate is blamed only when no other source is left.
    const candidates = {
      sinceTerm: lastLedTerm(attempt),
      failures: more?.avoidsSource === true ? failures : oneMore(failures, phase.plan.candidate),
      sources: phase.kind === "fetching" ? oneMore(sources, phase.plan.newest) : sources,
    };
    work.state = { ...work.state, candidates };
  }
  work.state = { ...work.state, attempt: null, failedAttempts };
  const { highestTerm } = work.state;
  work.effects.push({
    kind: "finished",
    outcome: { kind: "failed", term: attempt.term, reason, shortages, retryAfterMs, highestTerm, ...more },
  });
}
