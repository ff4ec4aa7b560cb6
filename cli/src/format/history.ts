/** The readable output of quorate history. It is pure. */
import { formatBytes, formatDuration } from "@quorate/common";
import type {
  FigureHistory,
  Gap,
  History,
  Series,
  Usage,
  UsageChange,
} from "@quorate/control/insight/history-types.ts";
import { formatTable } from "@quorate/control/status/cluster-status.ts";

const bars = "▁▂▃▄▅▆▇█";
const graphWidth = 30;
const maxChanges = 5;
const maxBlockers = 5;
const maxMarks = 30;
const maxGaps = 10;

/** Clients choose these texts, so they must not control the terminal or begin a line. */
function plain(text: string, length = 400): string {
  const line = text.replace(/\s+/g, " ").replace(/[\p{Cc}\p{Bidi_Control}]/gu, "?");
  return line.length > length ? `${line.slice(0, length - 3)}...` : line;
}

const number = (value: number): string =>
  value.toLocaleString(
    "en-US",
    value >= 100 ? { maximumFractionDigits: 0 } : { maximumSignificantDigits: 2 },
  );

function amount(value: number | null, unit: FigureHistory["unit"]): string {
  if (value === null) {
    return "-";
  }
  const text = unit.startsWith("bytes") ? formatBytes(value) : number(value);
  return (
    text +
    { count: "", bytes: "", perSecond: "/s", bytesPerSecond: "/s", seconds: " s", milliseconds: " ms" }[unit]
  );
}

/** A character stands for several steps, and shows the highest. It is a space if nothing is known. */
function graphOf(values: Series, at: number, first: number): string {
  const size = Math.ceil((values.length - first) / graphWidth);
  const highest = Math.max(0, ...values.map((value) => value ?? 0)) || 1;
  const bar = (from: number): string => {
    const known = values.slice(Math.max(0, from), from + size).filter((value) => value !== null);
    return known.length === 0
      ? " "
      : bars.charAt(Math.round(((bars.length - 1) * Math.max(...known)) / highest));
  };
  const count = (steps: number) => ({ length: Math.max(0, Math.ceil(steps / size)) });
  const before = Array.from(count(at - first), (_, index) => bar(at - (index + 1) * size)).reverse();
  return [
    ...before,
    "|",
    ...Array.from(count(values.length - at), (_, index) => bar(at + index * size)),
  ].join("");
}

function figureLines({ figures, since, at, stepSeconds }: History): string[] {
  const step = (Date.parse(at) - Date.parse(since)) / 1_000 / stepSeconds;
  const shown = figures.filter(({ values }) => values.some(Boolean));
  // The graphs of a young cluster begin with its first sample.
  const first = Math.min(step, ...shown.map(({ values }) => values.findIndex((value) => value !== null)));
  const rows = shown
    .sort((a, b) => Number(b.hasChanged) - Number(a.hasChanged))
    .map(({ label, unit, before, after, hasChanged, values }) => [
      `${hasChanged ? "*" : " "} ${label}`,
      amount(before, unit),
      amount(after, unit),
      graphOf(values, step, first),
    ]);
  return rows.length === 0
    ? ["No node has a sample of this period."]
    : formatTable([["  FIGURE (* has changed)", "BEFORE", "AFTER", "COURSE"], ...rows]);
}

function changeLines(title: string, column: string, changes: readonly UsageChange[]): string[] {
  const rows = changes.slice(0, maxChanges).map(({ before, after, database, text }) => {
    const both = (show: (usage: Usage) => string): string =>
      [before, after].map((usage) => (usage === null ? "-" : show(usage))).join(" → ");
    return [
      both(({ share }) => `${Math.round(100 * share)} %`),
      both(({ meanMs }) => number(meanMs)),
      both(({ callsPerSecond }) => number(callsPerSecond)),
      plain(database),
      plain(text, 100),
    ];
  });
  return section(
    title,
    rows.length === 0
      ? []
      : formatTable([["SHARE OF TIME", "MEAN MS", "CALLS/S", "DATABASE", column], ...rows]),
  );
}

const section = (title: string, lines: readonly string[]): string[] =>
  lines.length === 0 ? [] : ["", title, ...lines.map((line) => `  ${line}`)];

const more = (count: number): string[] =>
  count > 0 ? [`and ${count} more: choose a shorter period, or use --json`] : [];

/** Keeps the `count` items that rank highest, in their order. */
function highest<T>(items: readonly T[], count: number, rank: (item: T) => number): T[] {
  const kept = new Set(items.toSorted((a, b) => rank(b) - rank(a)).slice(0, count));
  return items.filter((item) => kept.has(item));
}

type Clock = (time: string) => string;

function blockerLines({ blockers }: History, clock: Clock): string[] {
  const lines = highest(blockers, maxBlockers, ({ waiting, waitSeconds }) => waiting * waitSeconds).flatMap(
    (each) => {
      const { from, to, node, pid, user, database, application, state, waiting, waitSeconds } = each;
      const facts = [`${user} in ${database}`, application, state].filter(Boolean).join(", ");
      const who = pid === 0 ? "a prepared transaction" : `process ${pid} (${plain(facts)})`;
      return [
        `${clock(from)} to ${clock(to)} on ${node}: ${who} held up ${waiting} ${waiting === 1 ? "session" : "sessions"} for up to ${formatDuration(1_000 * waitSeconds)}`,
        ...(each.query === "" ? [] : [`  its last statement: ${plain(each.query, 150)}`]),
        `  first in the queue: ${plain(each.waitingQuery, 150)}`,
      ];
    },
  );
  return section("Who blocked:", [...lines, ...more(blockers.length - maxBlockers)]);
}

function markLines({ marks, omittedMarks, at }: History, clock: Clock): string[] {
  const nearness = (time: string): number => 1 / (1 + Math.abs(Date.parse(time) - Date.parse(at)));
  const shown = highest(marks, maxMarks, (mark) => Number(mark.kind === "leader") + nearness(mark.at));
  const rows = shown.map((mark) => [
    clock(mark.at),
    mark.kind,
    (mark.nodes.length > 0 ? mark.nodes : mark.shards).join(","),
    plain(mark.text),
  ]);
  return section("What happened:", [
    ...formatTable(rows),
    ...more(marks.length - shown.length + omittedMarks),
  ]);
}

const gapWords: Readonly<Record<Gap["reason"], string>> = {
  not_sampled: "no samples (not running, suspended, or too long ago)",
  no_postgres: "PostgreSQL didn't answer",
};

function gapLines({ gaps }: History, clock: Clock): string[] {
  const groups = Map.groupBy(
    gaps,
    ({ from, to, reason }) => `${clock(from)} to ${clock(to)}\0${gapWords[reason]}`,
  );
  const lines = [...groups].map(([key, group]) =>
    key.replace("\0", ` on ${group.map(({ node }) => node).join(", ")}: `),
  );
  return section("Gaps:", [...lines.slice(-maxGaps), ...more(lines.length - maxGaps)]);
}

export function formatHistory(history: History): string {
  const { since, at, until, isAtChosen, missing } = history;
  const dated: Clock = (time) => time.slice(0, 19).replace("T", " ");
  const clock: Clock = (time) =>
    since.slice(0, 10) === until.slice(0, 10) ? time.slice(11, 19) : dated(time);
  return [
    ...missing.map(
      ({ node, problem, hasCopy }) =>
        `NO ANSWER from ${node}: ${problem}. ${hasCopy ? "Other nodes have copies of its history." : "Its history is missing here."}`,
    ),
    `Before and after ${dated(at)} UTC${isAtChosen ? ", where the figures changed most (--at chooses another moment)" : ""}.`,
    `The period is ${clock(since)} to ${clock(until)}. All times are UTC.`,
    "",
    ...figureLines(history),
    ...changeLines("Queries whose time changed most:", "QUERY", history.queries),
    ...changeLines("Tenants whose time changed most:", "TENANT", history.tenants),
    ...blockerLines(history, clock),
    ...markLines(history, clock),
    ...gapLines(history, clock),
  ].join("\n");
}
