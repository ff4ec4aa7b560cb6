/** "What changed at 03:00?": graphs of the main figures, and what ran before and after a chosen moment. */
import type {
  Blocker,
  FigureHistory,
  Mark,
  History as Past,
  UsageChange,
} from "@quorate/control/insight/history-types.ts";
import { h } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { answered, incomplete, useAnswer, type ViewProps } from "./answers.ts";
import { type Axis, graph, markClass, valueText } from "./graph.ts";
import { button, counted, duration, el, number, panel, percent, span, time } from "./parts.ts";
import { applicationOf } from "./signal-dialog.ts";
import { below, type Column, choice, inDatabase, statement, table } from "./table.ts";

const rangeNames = { "15min": "15 minutes", "1h": "1 hour", "6h": "6 hours", "24h": "24 hours" };
type Range = keyof typeof rangeNames;
const minuteMs = 60_000;
const rangeMinutes: Readonly<Record<Range, number>> = { "15min": 15, "1h": 60, "6h": 360, "24h": 1_440 };

/** These are always shown, and the others when they have changed. */
const mainFigures: readonly string[] = [
  "commits",
  "statementMs",
  "errors",
  "clients",
  "connections",
  "lockWaits",
  "transactionSeconds",
  "lagSeconds",
];

const markNames: Readonly<Partial<Record<string, string>>> = { leader: "leader change", ddl: "DDL" };
const iso = (ms: number): string => new Date(ms).toISOString();
/** As a datetime-local field has it. */
const localText = (ms: number): string => iso(ms - new Date(ms).getTimezoneOffset() * minuteMs).slice(0, 19);

/** `nowMs` is the server's, because the browser's clock may differ. */
const around = (atMs: number, halfMs: number, nowMs: number) => ({
  since: iso(atMs - halfMs),
  moment: iso(atMs),
  ...(atMs + halfMs < nowMs && { until: iso(atMs + halfMs) }),
});

const legend = (hasMoment: boolean) =>
  el(
    "ul.legend.small.muted",
    (["leader", "job", "ddl", "event"] as const).map((kind) =>
      el(`li.${markClass({ kind })}`, kind === "event" ? "other event" : (markNames[kind] ?? kind)),
    ),
    hasMoment && el("li.moment", "the moment"),
  );

type GraphsProps = {
  readonly past: Past;
  readonly figures: readonly FigureHistory[];
  readonly momentMs: number | undefined;
  readonly pick: (atMs: number) => void;
};

/** A young cluster's graphs still cover this many steps. */
const minSteps = 12;

/** The axis begins with the first sample. It ends after the last mark, which may be newer than the last sample. */
function Graphs({ past, figures, momentMs, pick }: GraphsProps) {
  const [pointed, point] = useState<number>();
  const { marks } = past;
  const stepMs = past.stepSeconds * 1_000;
  const stepOf = (at: string): number => Math.floor((Date.parse(at) - Date.parse(past.since)) / stepMs);
  const end = Math.max(past.figures[0]?.values.length ?? 1, ...marks.map(({ at }) => stepOf(at) + 1));
  const firsts = past.figures.map(({ values }) => values.findIndex((value) => value !== null));
  const begin = Math.max(
    0,
    Math.min(end - minSteps, ...firsts.filter((step) => step >= 0), ...marks.map(({ at }) => stepOf(at))),
  );
  const [sinceMs, steps] = [Date.parse(past.since) + begin * stepMs, end - begin];
  const axis: Axis = { sinceMs, stepMs, steps, marks, momentMs, pointed, point, pick };
  const near = marks.filter(
    ({ at }) => pointed !== undefined && Math.abs(stepOf(at) - begin - pointed) <= steps / 80,
  );
  return el(
    ".item",
    legend(momentMs !== undefined),
    el(
      ".graphs",
      figures.map((figure) => graph({ ...figure, values: figure.values.slice(begin) }, axis)),
    ),
    near.length > 0 &&
      el(
        "ul.pointed.small",
        near.slice(-5).map((mark) => el(`li.kind.${markClass(mark)}`, time(mark.at), ` ${mark.text}`)),
      ),
  );
}

const overviewFigures: readonly string[] = ["commits", "errors", "statementMs", "clients", "lockWaits"];

/** For the overview. A click leads to the whole history. */
export function LastHour(props: ViewProps) {
  return panel(
    "The last hour",
    answered(useAnswer(props, "history", { since: "1h" }), (past) => [
      // The node's card shows that it doesn't answer, and its copies fill the graphs.
      incomplete(gapsOf({ ...past, missing: past.missing.filter(({ hasCopy }) => !hasCopy) })),
      h(Graphs, {
        past,
        figures: past.figures
          .filter(({ name }) => overviewFigures.includes(name))
          .map((figure) => ({ ...figure, hasChanged: false })),
        momentMs: undefined,
        pick: () => location.assign("#history"),
      }),
    ]),
  );
}

const markColumns = (pick: (atMs: number) => void): Column<Mark>[] => [
  ["When", "text", (mark) => time(mark.at)],
  ["Kind", "text", (mark) => el(`span.kind.${markClass(mark)}`, markNames[mark.kind] ?? mark.kind)],
  ["What", "main", ({ text, nodes }) => [el("p", text), below(nodes.join(", "))]],
  ["Moment", "actions", (mark) => button("Compare", () => pick(Date.parse(mark.at)))],
];

const change = (
  { before, after }: UsageChange,
  text: (usage: NonNullable<UsageChange["after"]>) => string,
) => [el("span.muted", `${before ? text(before) : "–"} → `), el("b", after ? text(after) : "–")];

const usageColumns = (title: string): Column<UsageChange>[] => [
  [title, "main", ({ text, database }) => [statement(text), below(inDatabase(database))]],
  ["Share of time", "number", (usage) => change(usage, ({ share }) => percent(share))],
  ["Mean time", "number", (usage) => change(usage, ({ meanMs }) => duration(meanMs))],
  ["Calls per second", "number", (usage) => change(usage, ({ callsPerSecond }) => number(callsPerSecond))],
];

const blockerView = (blocker: Blocker) =>
  el(
    ".culprit.bad",
    el(
      "h3",
      `This session held up ${counted(blocker.waiting, "other")}, for up to ${span(blocker.waitSeconds * 1_000)}`,
    ),
    el(".row", applicationOf(blocker), el("span.muted.small", time(blocker.from), " to ", time(blocker.to))),
    below(blocker.state, `${blocker.user}@${blocker.database}`, `${blocker.node} pid ${blocker.pid}`),
    statement(blocker.query),
    el("p.small", "The statement that waited longest:"),
    statement(blocker.waitingQuery),
  );

function comparison({ since, at, until, figures, blockers, queries, tenants }: Past, isPicked: boolean) {
  const changed = figures.filter(({ hasChanged }) => hasChanged);
  const length = (from: string, to: string): string => span(Date.parse(to) - Date.parse(from));
  return [
    el(
      "p",
      el("b", time(at)),
      `: the ${length(since, at)} before it, compared with the ${length(at, until)} after it. `,
      !isPicked && "Click a graph to choose another moment.",
    ),
    changed.length === 0
      ? el(
          "p.muted",
          at < until ? "No figure has changed much." : "The first sample after it isn't finished yet.",
        )
      : el(
          "ul.seen",
          changed.map((figure) =>
            el(
              "li.note.warn",
              el("p", figure.label),
              el("b", `${valueText(figure, figure.before)} → ${valueText(figure, figure.after)}`),
            ),
          ),
        ),
    blockers
      .toSorted((a, b) => b.waiting - a.waiting)
      .slice(0, 3)
      .map(blockerView),
    table(queries, usageColumns("Query"), { pageSize: 8 }) || el("p.muted", "No queries were recorded."),
    table(tenants, usageColumns("Tenant"), { pageSize: 5 }),
  ];
}

const gapsOf = ({ missing, omittedMarks }: Past): string[] => [
  ...missing.map(
    ({ node, problem, hasCopy }) =>
      `${node}: ${problem}${hasCopy ? ". Other nodes had copies of its samples." : ""}`,
  ),
  ...(omittedMarks > 0 ? [`${counted(omittedMarks, "mark")} left out: choose a shorter period.`] : []),
];

/** The field is set only while it lacks the focus, because that would undo what is half typed. */
function MomentField({ atMs, pick }: { atMs: number | undefined; pick: (atMs: number) => void }) {
  const field = useRef<HTMLInputElement>(null);
  useEffect(() => {
    if (field.current !== null && field.current !== document.activeElement) {
      field.current.value = atMs === undefined ? "" : localText(atMs);
    }
  }, [atMs]);
  const onChange = (): void => {
    if (field.current?.checkValidity()) {
      pick(Date.parse(field.current.value));
    }
  };
  const attributes = { ref: field, type: "datetime-local", step: 1, min: "2020-01-01T00:00", onChange };
  return el("label.small", "Moment, in your time zone", h("input", attributes));
}

export function History(props: ViewProps) {
  const [range, setRange] = useState<Range>("1h");
  const [picked, setPicked] = useState<{ atMs: number; nowMs: number }>();
  const [showsAll, setShowsAll] = useState(false);
  const rangeMs = rangeMinutes[range] * minuteMs;
  // The graphs follow the present, unless the moment is too long ago for that.
  const isFar = picked !== undefined && picked.atMs < picked.nowMs - rangeMs;
  const whole = useAnswer(
    props,
    "history",
    isFar ? around(picked.atMs, rangeMs / 2, picked.nowMs) : { since: range },
  );
  const near = useAnswer(
    props,
    "history",
    picked ? around(picked.atMs, Math.max(2 * minuteMs, rangeMs / 24), picked.nowMs) : null,
  );
  const pick = (atMs: number): void => {
    const nowMs = Math.max(Date.parse(whole.answer?.answeredAt ?? iso(Date.now())), picked?.nowMs ?? 0);
    setPicked(Number.isNaN(atMs) ? undefined : { atMs: Math.min(atMs, nowMs - 1_000), nowMs });
  };
  const marks = whole.answer?.marks.toReversed() ?? [];
  // The graphs name the changes at the moment that they mark.
  const figuresOf = ({ figures }: Past): FigureHistory[] =>
    figures
      .filter(({ name, hasChanged }) => showsAll || hasChanged || mainFigures.includes(name))
      .map((figure) => {
        const compared = picked ? near.answer?.figures.find(({ name }) => name === figure.name) : figure;
        return { ...figure, hasChanged: false, ...compared, values: figure.values };
      });
  return [
    panel(
      "History",
      el(
        ".controls",
        choice("Period", range, rangeNames, setRange),
        h(MomentField, { atMs: picked?.atMs, pick }),
        button(showsAll ? "Show the main figures" : "Show all figures", () => setShowsAll(!showsAll)),
        picked && button("Back to now", () => setPicked(undefined)),
      ),
      answered(whole, (past) => [
        incomplete(gapsOf(past)),
        h(Graphs, { past, figures: figuresOf(past), momentMs: picked?.atMs ?? Date.parse(past.at), pick }),
      ]),
    ),
    (picked || whole.answer) &&
      panel(
        picked ? "Before and after the moment" : "Before and after the largest change",
        answered(picked ? near : whole, (past) => comparison(past, picked !== undefined)),
      ),
    marks.length > 0 && panel("Marks", table(marks, markColumns(pick), { pageSize: 8 })),
  ];
}
