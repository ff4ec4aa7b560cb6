/** Combines the figures of the nodes into those of the cluster, and finds where they changed. It is pure. */
import { type Figure, figureNames, figures } from "@quorate/proto/history-figures.ts";
import type { NodeSummary } from "@quorate/proto/history-operations.ts";
import type { FigureHistory, Series } from "./history-types.ts";

export type NodeFigures = NodeSummary["figures"];

/** From this score on, a figure counts as changed. A figure that doubles has about 0.5. */
const changedFrom = 0.3;

export const rounded = (value: number): number =>
  value >= 1_000 ? Math.round(value) : Number(value.toPrecision(4));
export const sum = (values: readonly number[]): number => values.reduce((total, value) => total + value, 0);
const known = (series: Series): number[] => series.filter((value) => value !== null);

/** Several nodes have a copy of one node's figures. For each step, the one with most samples counts. */
export function bestOf(copies: readonly NodeFigures[]): NodeFigures {
  const best = figureNames.flatMap((name) => {
    const all = copies.flatMap((copy) => copy[name] ?? []);
    const counts = all[0]?.counts.map((_, step) => Math.max(...all.map((each) => each.counts[step] ?? 0)));
    const values = counts?.map(
      (count, step) => all.find((each) => each.counts[step] === count)?.values[step] ?? null,
    );
    return counts === undefined ? [] : [[name, { values, counts }]];
  });
  return Object.fromEntries(best);
}

/** A node that ran for a part of a step adds only that part, or else the step of a failover would count double. */
function storedSeries(nodes: readonly NodeFigures[], name: Figure, steps: number): Series {
  const { overNodes, overTime } = figures[name];
  return Array.from({ length: steps }, (_, step) => {
    const found = nodes.flatMap(({ [name]: series }) => {
      const value = series?.values[step] ?? null;
      return value === null ? [] : { value, count: series?.counts[step] ?? 1 };
    });
    if (found.length === 0) {
      return null;
    }
    const most = Math.max(...found.map(({ count }) => count));
    return overNodes === "sum"
      ? sum(found.map(({ value, count }) => (overTime === "mean" ? (value * count) / most : value)))
      : Math[overNodes](...found.map(({ value }) => value));
  });
}

const meanMs = (load: number | null, rate: number | null): number | null =>
  load === null || !rate ? null : (1_000 * load) / rate;

export function seriesOf(nodes: readonly NodeFigures[], name: Figure, steps: number): Series {
  const rates = name === "statementMs" ? storedSeries(nodes, "statements", steps) : undefined;
  const series = storedSeries(nodes, rates === undefined ? name : "statementLoad", steps);
  return series
    .map((value, step) => (rates === undefined ? value : meanMs(value, rates[step] ?? null)))
    .map((value) => value && rounded(value));
}

const mean = (values: readonly number[]): number | null =>
  values.length === 0 ? null : sum(values) / values.length;

/** It is near 1 for a change that is large in proportion and in amount, and near 0 otherwise. */
const scoreOf = (name: Figure, before: number, after: number): number =>
  Math.abs(after - before) / (Math.max(before, after) + 2 * figures[name].noise);

/** `at` is the first step after the moment. */
export function compareFigures(nodes: readonly NodeFigures[], steps: number, at: number): FigureHistory[] {
  const side = (name: Figure, from: number, to: number): number | null => {
    if (name === "statementMs") {
      return meanMs(side("statementLoad", from, to), side("statements", from, to));
    }
    const values = known(seriesOf(nodes, name, steps).slice(from, to));
    return figures[name].overTime === "max" && values.length > 0 ? Math.max(...values) : mean(values);
  };
  return figureNames.map((name) => {
    const [before, after] = [side(name, 0, at), side(name, at, steps)];
    return {
      name,
      label: figures[name].label,
      unit: figures[name].unit,
      values: seriesOf(nodes, name, steps),
      before: before && rounded(before),
      after: after && rounded(after),
      hasChanged: before !== null && after !== null && scoreOf(name, before, after) >= changedFrom,
    };
  });
}

/**
 * Returns the step at which the figures changed most. A figure votes for a step with the size of its change there, and
 * with the part of its variance that this change explains. Steps before the first statement are left out if there are
 * enough others, because the start of an application is rarely what somebody looks for.
 */
export function stepOfChange(nodes: readonly NodeFigures[], steps: number): number {
  const busy = seriesOf(nodes, "commits", steps).findIndex((value) => (value ?? 0) >= figures.commits.noise);
  const first = busy >= 0 && busy + 3 < steps ? busy + Math.sign(busy) : 0;
  const all = figureNames.map((name) => ({ name, series: seriesOf(nodes, name, steps).slice(first) }));
  const scores = Array.from({ length: steps - first }, (_, step) =>
    sum(
      all.map(({ name, series }) => {
        const [left, right] = [known(series.slice(0, step)), known(series.slice(step))];
        const [before, after, overall] = [mean(left), mean(right), mean([...left, ...right]) ?? 0];
        if (before === null || after === null || before === after) {
          return 0;
        }
        const explained = left.length * (before - overall) ** 2 + right.length * (after - overall) ** 2;
        const variance = sum([...left, ...right].map((value) => (value - overall) ** 2));
        return (scoreOf(name, before, after) * explained) / (variance || Infinity);
      }),
    ),
  );
  const best = Math.max(...scores);
  return best > 0 ? first + scores.indexOf(best) : Math.floor(steps / 2);
}
