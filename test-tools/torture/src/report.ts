/** Pure: the report of one run or several, in Markdown. */
import { median, summarize } from "@quorate/lab/statistics.ts";
import { longGapMs, type Result, type Sample, type Strike } from "./result.ts";

export type Row = {
  readonly fault: string;
  readonly count: number;
  readonly gapP50Ms: number;
  readonly gapP99Ms: number;
  readonly gapMaxMs: number;
  readonly aimMs: number | null;
  readonly wholeP50Ms: number;
  /** Null: it was not noted. */
  readonly loadP50: number | null;
};

export function rowsOf(strikes: readonly Strike[]): Row[] {
  const byFault = new Map<string, Strike[]>();
  for (const strike of strikes) {
    byFault.set(strike.fault, [...(byFault.get(strike.fault) ?? []), strike]);
  }
  return [...byFault].map(([fault, all]) => {
    const gap = summarize(all.map(({ gapMs }) => gapMs));
    const whole = summarize(all.map(({ wholeMs }) => wholeMs));
    const aimMs = all[0]?.aimMs ?? null;
    const loads = all.flatMap(({ load }) => load ?? []);
    return {
      fault,
      count: all.length,
      gapP50Ms: gap.p50,
      gapP99Ms: gap.p99,
      gapMaxMs: gap.max,
      aimMs,
      wholeP50Ms: whole.p50,
      loadP50: loads.length === 0 ? null : summarize(loads).p50,
    };
  });
}

type Cells = readonly (string | number)[];

/** The first column has names, and the others figures. */
function table(head: Cells, rows: readonly Cells[]): string {
  const line = (cells: Cells): string => `| ${cells.join(" | ")} |`;
  return [line(head), `|---|${"--:|".repeat(head.length - 1)}`, ...rows.map(line)].join("\n");
}

export function tableOf(results: readonly Result[]): string {
  const rows = rowsOf(results.flatMap(({ strikes }) => strikes)).sort((a, b) =>
    a.fault.localeCompare(b.fault),
  );
  return table(
    [
      "fault",
      "count",
      "gap p50, ms",
      "gap p99, ms",
      "gap max, ms",
      "aim p50, ms",
      "whole again p50, ms",
      "load p50",
    ],
    rows.map((row) => [
      ...[row.fault, row.count, row.gapP50Ms, row.gapP99Ms, row.gapMaxMs],
      ...[row.aimMs ?? "–", row.wholeP50Ms, row.loadP50 ?? "–"],
    ]),
  );
}

const seconds = (ms: number): string => `${(ms / 1_000).toFixed(1)} s`;
const percent = (share: number): string => `${Math.round(share * 100)} %`;

/** A row for each kind of fault. The run's journal has each fault's events under the same number. */
export function longGapsOf(results: readonly Result[]): string {
  const long = results.flatMap(({ strikes }) =>
    strikes.flatMap((strike, index) => (strike.gapMs > longGapMs ? [{ ...strike, number: index + 1 }] : [])),
  );
  const rows = [...Map.groupBy(long, ({ fault }) => fault)].map(([fault, all]) => {
    const waited = (resource: "processor" | "disk"): string => {
      const shares = all.flatMap(({ waits }) => waits?.[resource] ?? []);
      return shares.length === 0 ? "–" : percent(median(shares));
    };
    const gaps = all.map(({ gapMs, number }) => `${seconds(gapMs)} (${number})`).join(", ");
    return [fault, gaps, waited("processor"), waited("disk")];
  });
  const head = [
    "fault",
    "gaps, with the faults' numbers",
    "waits for a processor, p50",
    "waits for a disk, p50",
  ];
  return rows.length === 0 ? "There was none." : table(head, rows);
}

/** The two ends of a run have different mixes of faults, so each kind is also compared with itself. */
export function trendOf({ strikes }: Result): string | undefined {
  const count = Math.min(100, Math.floor(strikes.length / 2));
  const ends = [strikes.slice(0, count), strikes.slice(-count)] as const;
  const [first, last] = [rowsOf(ends[0]), rowsOf(ends[1])];
  const pairs = first.flatMap((early) =>
    last.filter(({ fault }) => fault === early.fault).map((late) => ({ early, late })),
  );
  if (pairs.length === 0) {
    return undefined;
  }
  const ratio = (of: (row: Row) => number): string =>
    median(pairs.map(({ early, late }) => of(late) / Math.max(1, of(early)))).toFixed(2);
  const rows = ends.map((end, index) => {
    const gap = summarize(end.map(({ gapMs }) => gapMs));
    const whole = summarize(end.map(({ wholeMs }) => wholeMs));
    const load = summarize(end.map((strike) => strike.load ?? 0));
    return [`the ${index === 0 ? "first" : "last"} ${count}`, gap.p50, gap.p99, whole.p50, load.p50];
  });
  return [
    table(["faults", "gap p50, ms", "gap p99, ms", "whole again p50, ms", "load p50"], rows),
    `Kinds of fault that occurred at both ends: ${pairs.length}. For the median kind, the gap at the end was ` +
      `${ratio((row) => row.gapP50Ms)} times that at the beginning, and the time until the cluster was whole ` +
      `${ratio((row) => row.wholeP50Ms)} times.`,
  ].join("\n\n");
}

/** The run is cut into ten parts at most, and each row has the highest figures of its part. */
export function resourcesOf(samples: readonly Sample[]): string {
  const names = [...new Set(samples.flatMap(({ figures }) => Object.keys(figures)))];
  const step = Math.ceil((samples.at(-1)?.after ?? 0) / 100) * 10;
  const parts = Map.groupBy(samples, ({ after }) => Math.ceil(after / step));
  return table(
    ["up to fault", ...names],
    [...parts.values()].map((part) => [
      part.at(-1)?.after ?? 0,
      ...names.map((name) => Math.max(...part.map(({ figures }) => figures[name] ?? 0))),
    ]),
  );
}

export function loadsOf(loads: NonNullable<Result["loads"]>): string {
  return table(
    ["load", "successes", "errors"],
    Object.entries(loads)
      .sort(([a], [b]) => a.localeCompare(b))
      .map(([name, { succeeded, errors }]) => [
        name,
        succeeded,
        Object.entries(errors)
          .sort(([, a], [, b]) => b - a)
          .map(([code, count]) => `${count} × ${code}`)
          .join(", "),
      ]),
  );
}

function courseOf({ seed, strikes, checkedAfter, restoredAfter }: Result): string {
  const totalMs = strikes.reduce((sum, strike) => sum + (strike.totalMs ?? 0), 0);
  const after = (count: number | undefined): string =>
    count === undefined ? "has not been made" : `was made after fault ${count}`;
  return (
    `The seed was ${seed}. The faults took ${Math.round(totalMs / 60_000)} min, ` +
    `${seconds(totalMs / Math.max(1, strikes.length))} on average, and the last term was ${strikes.at(-1)?.term ?? 0}. ` +
    `The check of all nodes ${after(checkedAfter)}, and that of a restore ${after(restoredAfter)}.`
  );
}

function modelOf(results: readonly Result[]): string {
  const sum = (of: (result: Result) => number | undefined): number =>
    results.reduce((total, each) => total + (of(each) ?? 0), 0);
  const faults = sum(({ strikes }) => strikes.length);
  const checked = sum(({ modelCheckedAfter }) => modelCheckedAfter);
  const unchecked = `NOT CHECKED against the model: ${faults - checked} of ${faults} faults.`;
  if (results.every(({ modelCheckedAfter }) => modelCheckedAfter === undefined)) {
    return unchecked;
  }
  return [
    `The model allows the recorded steps of ${checked} faults.`,
    `Starts of nodes that had lost WAL, which are outside the model: ${sum(({ outsideModel }) => outsideModel)}.`,
    ...(checked < faults ? [unchecked] : []),
  ].join(" ");
}

/** What concerns the course of one cluster is left out for a series of clusters. */
export function reportOf(results: readonly Result[]): string {
  const one = results.length === 1 ? results[0] : undefined;
  const section = (title: string, text: string | undefined): string[] => (text ? [`### ${title}`, text] : []);
  return [
    summaryOf(results),
    ...(one?.seed === undefined ? [] : [courseOf(one)]),
    modelOf(results),
    ...section("Gaps by fault", tableOf(results)),
    ...section(`Gaps above ${longGapMs / 1_000} s`, longGapsOf(results)),
    ...section("The end compared with the beginning", one && trendOf(one)),
    ...section("Memory and disk use, in MB", one?.samples?.length ? resourcesOf(one.samples) : undefined),
    ...section("Loads", one?.loads && loadsOf(one.loads)),
  ].join("\n\n");
}

const begin = "<!-- table -->";
const end = "<!-- /table -->";

/** Replaces the table between the marks of a page. */
export function withTable(page: string, table: string): string {
  const [from, to] = [page.indexOf(begin), page.indexOf(end)];
  if (from < 0 || to < from) {
    throw new Error(`the page has no "${begin}" with "${end}" behind it`);
  }
  return `${page.slice(0, from)}${begin}\n${table}\n${page.slice(to)}`;
}

export function isClean({ lost, seenThenLost, other }: Result): boolean {
  return lost.length + seenThenLost.length + other.length === 0;
}

export function summaryOf(results: readonly Result[]): string {
  const all = <T>(of: (result: Result) => readonly T[]): T[] => results.flatMap(of);
  const sum = (of: (result: Result) => number): number =>
    results.reduce((total, each) => total + of(each), 0);
  const lost = all((result) => result.lost);
  const seenThenLost = all((result) => result.seenThenLost);
  const other = all((result) => result.other);
  return [
    `${sum(({ strikes }) => strikes.length)} faults, ${sum(({ acknowledged }) => acknowledged)} acknowledged appends, ` +
      `${sum(({ reads }) => reads)} reads of lists: ` +
      `${lost.length} lost, ${seenThenLost.length} seen and then lost, ${other.length} other complaints`,
    // A complaint may go on with the cluster's status, which the run has printed, and which the journal keeps.
    ...[...lost, ...seenThenLost, ...other].slice(0, 20).map((each) => `- ${each.split("\n")[0]?.trim()}`),
  ].join("\n");
}
