/** Merges the replies of all nodes into the result of `quorate history`. It is pure. */
import { type AuditEvent, mergeEvents } from "@quorate/proto/coordination/events.ts";
import { figureNames, sampleMs } from "@quorate/proto/history-figures.ts";
import type { HistoryRange, NodeSummary, Side } from "@quorate/proto/history-operations.ts";
import type { ReplyOf } from "@quorate/proto/management.ts";
import { bestOf, compareFigures, type NodeFigures, rounded, seriesOf, sum } from "./history-series.ts";
import type { Blocker, Gap, History, Mark, Usage, UsageChange } from "./history-types.ts";

export type Answer = { readonly shard: string; readonly node: string } & (
  | { readonly reply: ReplyOf<"history"> }
  | { readonly problem: string }
);

/** A node, with each summary of it that some node has sent. A node that has left the cluster may be among them. */
type Source = {
  readonly shard: string;
  readonly node: string;
  readonly isMember: boolean;
  readonly copies: readonly NodeSummary[];
  readonly figures: NodeFigures;
};

const maxChanges = 20;
const maxBlockers = 50;
const maxMarks = 300;
/** Equal marks of different nodes within this time are taken for one event. */
const sameMarkMs = 60_000;

const iso = (ms: number): string => new Date(ms).toISOString();
const most = <T>(items: readonly T[], size: (item: T) => number): T[] =>
  items.toSorted((a, b) => size(b) - size(a)).slice(0, 1);

export function sourcesOf(answers: readonly Answer[]): Source[] {
  return [...Map.groupBy(answers, ({ shard }) => shard)].flatMap(([shard, members]) => {
    const all = members.flatMap((answer) => ("reply" in answer ? answer.reply.nodes : []));
    return [...new Set([...members, ...all].map(({ node }) => node))].map((node) => {
      const copies = all.filter((summary) => summary.node === node);
      const isMember = members.some((member) => member.node === node);
      return { shard, node, isMember, copies, figures: bestOf(copies.map(({ figures }) => figures)) };
    });
  });
}

function usagesOf(sides: readonly Side[], list: "queries" | "tenants"): Map<string, Usage> {
  const seconds = (Math.max(0, ...sides.map(({ samples }) => samples)) * sampleMs) / 1_000;
  const totalMs = sum(sides.map(({ ms }) => ms));
  const groups = Map.groupBy(
    sides.flatMap((side) => side[list]),
    ({ database, text }) => JSON.stringify([database, text]),
  );
  const usages = [...groups].map(([key, costs]): [string, Usage] => {
    const [calls, ms] = [sum(costs.map((cost) => cost.calls)), sum(costs.map((cost) => cost.ms))];
    return [
      key,
      {
        callsPerSecond: rounded(calls / seconds),
        meanMs: calls === 0 ? 0 : rounded(ms / calls),
        load: rounded(ms / 1_000 / seconds),
        share: totalMs === 0 ? 0 : rounded(Math.min(1, ms / totalMs)),
      },
    ];
  });
  return new Map(usages);
}

/** What has grown counts double, because the others often shrink only as a result of it. */
function changesOf(sources: readonly Source[], list: "queries" | "tenants"): UsageChange[] {
  // Without a sample on one side, everything would seem to have begun or ended at the moment.
  const isSampled = (side: "before" | "after"): boolean =>
    sources.some(({ copies }) => copies.some((copy) => copy[side].samples > 0));
  if (!isSampled("before") || !isSampled("after")) {
    return [];
  }
  const on = (side: "before" | "after"): Map<string, Usage> =>
    usagesOf(
      sources.flatMap(({ copies }) =>
        most(
          copies.map((copy) => copy[side]),
          ({ samples }) => samples,
        ),
      ),
      list,
    );
  const [before, after] = [on("before"), on("after")];
  const highest = Math.max(...[...before.values(), ...after.values()].map(({ load }) => load)) || 1;
  const score = (change: UsageChange): number => {
    const grown = (of: "load" | "share"): number => (change.after?.[of] ?? 0) - (change.before?.[of] ?? 0);
    return sum([grown("load") / highest, grown("share")].map((each) => (each > 0 ? 2 * each : -each)));
  };
  return [...new Set([...after.keys(), ...before.keys()])]
    .map((key) => {
      const [database, text] = JSON.parse(key) as [string, string];
      return { database, text, before: before.get(key) ?? null, after: after.get(key) ?? null };
    })
    .sort((a, b) => score(b) - score(a))
    .slice(0, maxChanges);
}

function blockersOf(sources: readonly Source[]): Blocker[] {
  const all = sources.flatMap(({ shard, node, copies }) => {
    const longest = copies
      .flatMap(({ blockers }) => blockers)
      .sort((a, b) => b.toMs - b.fromMs - (a.toMs - a.fromMs));
    return longest
      .filter((one, index) =>
        longest
          .slice(0, index)
          .every(({ pid, fromMs, toMs }) => pid !== one.pid || fromMs >= one.toMs || toMs <= one.fromMs),
      )
      .map((blocker) => ({ shard, node, ...blocker }));
  });
  return all
    .sort((a, b) => b.waiting * (b.toMs - b.fromMs) - a.waiting * (a.toMs - a.fromMs))
    .slice(0, maxBlockers)
    .sort((a, b) => a.fromMs - b.fromMs)
    .map(({ fromMs, toMs, ...blocker }) => ({ ...blocker, from: iso(fromMs), to: iso(toMs) }));
}

type Period = readonly [fromMs: number, toMs: number];

/** Returns the parts of `whole` that none of the periods covers. */
function uncovered([fromMs, toMs]: Period, periods: readonly Period[]): Period[] {
  const rest: Period[] = [];
  let atMs = fromMs;
  for (const [start, end] of [...periods.toSorted(([a], [b]) => a - b), [toMs, toMs] as const]) {
    if (Math.min(start, toMs) > atMs) {
      rest.push([atMs, Math.min(start, toMs)]);
    }
    atMs = Math.max(atMs, end);
  }
  return rest;
}

function gapsOf({ shard, node, isMember, copies }: Source, whole: Period, nowMs: number): Gap[] {
  const unsampled = uncovered(
    whole,
    copies.flatMap(({ sampled }) => sampled),
  );
  const unanswered = uncovered(whole, [...unsampled, ...copies.flatMap(({ answered }) => answered)]);
  // The newest sample may still be on its way, and a node that has left the cluster isn't expected to have any.
  const isGap = ([fromMs, toMs]: Period): boolean =>
    fromMs < nowMs - 2 * sampleMs && (isMember || toMs < whole[1]);
  const gap = (reason: Gap["reason"], [fromMs, toMs]: Period): Gap => ({
    shard,
    node,
    from: iso(fromMs),
    to: iso(toMs),
    reason,
  });
  return [
    ...unsampled.filter(isGap).map((period) => gap("not_sampled", period)),
    ...unanswered.map((period) => gap("no_postgres", period)),
  ];
}

type Noted = {
  readonly atMs: number;
  readonly kind: string;
  readonly text: string;
  readonly shard: string;
  readonly node?: string | undefined;
};

const isLeaderChange = ({ kind, row, ok }: AuditEvent): boolean =>
  ok && (kind === "leader_change" || row === "switchover" || row === "failover");

/** The audit trail knows why the leader changed, but lacks a change whose coordinator has died. So both are used. */
function notedIn(
  shard: string,
  answers: readonly Answer[],
  sources: readonly Source[],
  hideValues: boolean,
): Noted[] {
  const events = mergeEvents(
    answers.flatMap((each) => (each.shard === shard && "reply" in each ? [each.reply.events] : [])),
  );
  const marks = sources.flatMap((source) =>
    source.shard === shard ? source.copies.flatMap((copy) => copy.marks) : [],
  );
  const causeOf = (term: number | undefined): AuditEvent | undefined =>
    term === undefined ? undefined : events.find((event) => isLeaderChange(event) && event.term === term);
  const causes = new Set(marks.map(({ term }) => causeOf(term)));
  return [
    ...marks.map(({ at, what, text, fullText = text, node, term }) => {
      const cause = causeOf(term);
      const why = cause === undefined ? "" : `: ${cause.reason}`;
      return { atMs: at, kind: what, text: `${hideValues ? text : fullText}${why}`, shard, node };
    }),
    ...events
      // Settings and jobs have marks of their own.
      .filter((event) => !causes.has(event) && event.kind !== "change")
      .map((event) => ({
        atMs: Date.parse(event.at),
        kind: isLeaderChange(event) ? "leader" : event.kind === "backup" ? "backup" : "event",
        text: `${event.reason}: ${event.outcome}`,
        shard,
        node: event.node,
      })),
  ];
}

function marksOf(noted: readonly Noted[], atMs: number): { marks: Mark[]; omitted: number } {
  const groups: Noted[][] = [];
  const lastGroup = new Map<string, Noted[]>();
  for (const each of noted.toSorted((a, b) => a.atMs - b.atMs)) {
    const key = `${each.kind} ${each.text}`;
    const group = lastGroup.get(key) ?? [];
    const own = group.find(({ shard, node }) => shard === each.shard && node === each.node);
    // Several orchestrators may record the same repair.
    if (
      (own === undefined || each.kind === "event") &&
      each.atMs - (group[0]?.atMs ?? -Infinity) <= sameMarkMs
    ) {
      group.push(each);
    } else if (own?.atMs !== each.atMs) {
      groups.push([each]);
      lastGroup.set(key, groups.at(-1) ?? []);
    }
  }
  const marks = groups
    .flatMap((group) => group.slice(0, 1).map((first) => ({ first, group })))
    .sort(
      ({ first: a }, { first: b }) =>
        Number(a.kind === "ddl") - Number(b.kind === "ddl") ||
        Math.abs(a.atMs - atMs) - Math.abs(b.atMs - atMs),
    )
    .slice(0, maxMarks)
    .sort((a, b) => a.first.atMs - b.first.atMs)
    .map(({ first, group }) => ({
      at: iso(first.atMs),
      kind: first.kind as Mark["kind"],
      text: first.text,
      shards: [...new Set(group.map(({ shard }) => shard))],
      nodes: [...new Set(group.flatMap(({ node }) => node ?? []))].sort(),
    }));
  return { marks, omitted: groups.length - marks.length };
}

export type MergeOptions = {
  readonly nowMs: number;
  readonly isAtChosen: boolean;
  readonly hideValues: boolean;
};

export function mergeHistory(
  answers: readonly Answer[],
  range: HistoryRange,
  options: MergeOptions,
): History {
  const { sinceMs, atMs, stepMs, steps } = range;
  const { nowMs, isAtChosen, hideValues } = options;
  const untilMs = Math.min(sinceMs + steps * stepMs, Math.floor(nowMs / sampleMs) * sampleMs);
  const sources = sourcesOf(answers);
  const shards = [...new Set(answers.map(({ shard }) => shard))];
  const { marks, omitted } = marksOf(
    shards.flatMap((shard) => notedIn(shard, answers, sources, hideValues)),
    atMs,
  );
  return {
    since: iso(sinceMs),
    at: iso(atMs),
    until: iso(untilMs),
    isAtChosen,
    stepSeconds: stepMs / 1_000,
    figures: compareFigures(
      sources.map(({ figures }) => figures),
      steps,
      (atMs - sinceMs) / stepMs,
    ),
    nodes: sources.map(({ shard, node, figures }) => {
      const series = figureNames.map((name) => [name, seriesOf([figures], name, steps)] as const);
      return {
        shard,
        node,
        figures: Object.fromEntries(series.filter(([, values]) => values.some((value) => value !== null))),
      };
    }),
    queries: changesOf(sources, "queries"),
    tenants: changesOf(sources, "tenants").map((change, index) =>
      hideValues && !change.text.startsWith("role ") ? { ...change, text: `tenant ${index + 1}` } : change,
    ),
    blockers: blockersOf(sources),
    marks,
    gaps: sources
      .flatMap((source) => gapsOf(source, [sinceMs, untilMs], nowMs))
      .sort((a, b) => a.from.localeCompare(b.from)),
    omittedMarks:
      omitted + sum(sources.map(({ copies }) => Math.max(0, ...copies.map((copy) => copy.omittedMarks)))),
    missing: answers.flatMap(({ shard, node, ...answer }) => {
      const hasCopy = sources.some(
        (each) => each.shard === shard && each.node === node && each.copies.length > 0,
      );
      return "problem" in answer ? { shard, node, problem: answer.problem, hasCopy } : [];
    }),
  };
}
