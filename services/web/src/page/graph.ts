/** The graph of one figure over time. All graphs of the history share their time axis, their marks and their cursor. */
import type { FigureHistory, Mark, Series } from "@quorate/control/insight/history-types.ts";
import { h } from "preact";
import { bytes, duration, el, number } from "./parts.ts";

/** Places on the axis are counted in steps from its beginning. */
export type Axis = {
  readonly sinceMs: number;
  readonly stepMs: number;
  readonly steps: number;
  readonly marks: readonly Mark[];
  readonly momentMs: number | undefined;
  /** The step under the pointer. */
  readonly pointed: number | undefined;
  readonly point: (step: number | undefined) => void;
  readonly pick: (atMs: number) => void;
};

const height = 100;

const formats: Readonly<Record<FigureHistory["unit"], (value: number) => string>> = {
  count: number,
  perSecond: (value) => `${number(value)}/s`,
  bytes,
  bytesPerSecond: (value) => `${bytes(value)}/s`,
  seconds: (value) => (value === 0 ? "0 s" : duration(value * 1_000)),
  milliseconds: duration,
};

export const valueText = ({ unit }: FigureHistory, value: number | null | undefined): string =>
  value === null || value === undefined ? "no data" : (formats[unit] ?? number)(value);

export const markClass = ({ kind }: Pick<Mark, "kind">): string =>
  `mark-${kind === "leader" || kind === "job" || kind === "ddl" ? kind : "other"}`;

/** There may be hundreds of marks, which would hide the graph if all of them crossed it. */
const markLengths: Readonly<Partial<Record<string, number>>> = { leader: height, job: 16, ddl: 12 };
const markLength = ({ kind }: Mark): number => markLengths[kind] ?? 7;

/** One outline for each run of known values. What is unknown stays empty, because it isn't zero. */
function outlines(values: Series, max: number): { line: string; area: string } {
  let [line, area] = ["", ""];
  for (const [step, value] of values.entries()) {
    if (value !== null) {
      const y = (height * (1 - (0.82 * value) / max)).toFixed(1);
      const isFirst = (values[step - 1] ?? null) === null;
      line += `${isFirst ? `M${step} ` : "V"}${y}h1`;
      area += `${isFirst ? `M${step} ${height}` : ""}V${y}h1${(values[step + 1] ?? null) === null ? `V${height}z` : ""}`;
    }
  }
  return { line, area };
}

const shortClock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const exactClock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

export function graph(figure: FigureHistory, axis: Axis) {
  const { name, label, values, hasChanged, before, after } = figure;
  const { sinceMs, stepMs, steps, marks, momentMs, pointed, point, pick } = axis;
  const max = Math.max(0, ...values.map((value) => value ?? 0));
  const { line, area } = outlines(values, max || 1);
  const rule = (atMs: number, kind: string, length = height) =>
    h("path", { class: kind, d: `M${(atMs - sinceMs) / stepMs} 0V${length}` });
  const stepAt = ({ currentTarget, clientX }: MouseEvent): number => {
    const { left, width } = (currentTarget as Element).getBoundingClientRect();
    return Math.max(0, Math.min(steps - 1, Math.floor((steps * (clientX - left)) / width)));
  };
  const latest = values.slice(-3).findLast((value) => value !== null);
  return h(
    "figure",
    { key: name, class: `graph ${hasChanged ? "warn" : "unsure"}`, "data-figure": name },
    el(
      "figcaption",
      el("p.small", label),
      el(
        ".row",
        el("b", valueText(figure, pointed === undefined ? latest : values[pointed])),
        pointed !== undefined
          ? el("span.muted.small", `at ${exactClock.format(sinceMs + pointed * stepMs)}`)
          : hasChanged && el("span.badge", `${valueText(figure, before)} → ${valueText(figure, after)}`),
      ),
    ),
    h(
      "svg",
      {
        viewBox: `0 0 ${steps} ${height}`,
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${label}, at most ${valueText(figure, max)}`,
        onPointerMove: (event: PointerEvent) => point(stepAt(event)),
        onPointerLeave: () => point(undefined),
        onClick: (event: MouseEvent) => pick(sinceMs + stepAt(event) * stepMs),
      },
      h("path", { class: "area", d: area }),
      h("path", { class: "line", d: line }),
      marks
        .toSorted((a, b) => markLength(a) - markLength(b))
        .map((mark) => rule(Date.parse(mark.at), `rule ${markClass(mark)}`, markLength(mark))),
      momentMs !== undefined && rule(momentMs, "moment"),
      pointed !== undefined && rule(sinceMs + (pointed + 0.5) * stepMs, "pointer"),
    ),
    el(
      ".ticks.muted",
      el("span", shortClock.format(sinceMs)),
      el("span", `max ${valueText(figure, max)}`),
      el("span", shortClock.format(sinceMs + steps * stepMs)),
    ),
  );
}
