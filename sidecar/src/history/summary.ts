/** Condenses the records of one node into a reply whose size doesn't depend on the length of the period. It does no I/O. */
import { type Figure, figures, sampleMs } from "@quorate/proto/history-figures.ts";
import type {
  Cost,
  HistoryRange,
  HistoryRecord,
  MarkRecord,
  NodeSummary,
  Sample,
  Side,
} from "@quorate/proto/history-operations.ts";

const maxCosts = 100;
/** While records are added, a list of costs may grow to this length before its cheap end is dropped. */
const maxOpenCosts = 5_000;
const maxBlockers = 50;
const maxMarks = 300;

class Costs {
  #all = new Map<string, Cost>();

  add(costs: readonly Cost[]): void {
    for (const cost of costs) {
      const key = `${cost.database}\0${cost.text}`;
      const { calls = 0, ms = 0 } = this.#all.get(key) ?? {};
      this.#all.set(key, { ...cost, calls: calls + cost.calls, ms: ms + cost.ms });
    }
    if (this.#all.size > maxOpenCosts) {
      this.#all = new Map(this.#sorted().slice(0, maxOpenCosts / 2));
    }
  }

  #sorted(): [string, Cost][] {
    return [...this.#all].sort(([, a], [, b]) => b.ms - a.ms);
  }

  get costliest(): Cost[] {
    return this.#sorted()
      .slice(0, maxCosts)
      .map(([, cost]) => cost);
  }
}

const newSide = () => ({ samples: 0, ms: 0, queries: new Costs(), tenants: new Costs() });

const sideOf = ({ queries, tenants, ...sums }: ReturnType<typeof newSide>): Side => ({
  ...sums,
  queries: queries.costliest,
  tenants: tenants.costliest,
});

function periodsOf(starts: readonly number[]): [number, number][] {
  const periods: [number, number][] = [];
  for (const at of starts.toSorted((a, b) => a - b)) {
    const last = periods.at(-1);
    if (last?.[1] === at) {
      last[1] = at + sampleMs;
    } else {
      periods.push([at, at + sampleMs]);
    }
  }
  return periods;
}

export class SummaryBuilder {
  readonly #node: string;
  readonly #range: HistoryRange;
  /** For the start of each sample, whether Postgres has answered. */
  readonly #samples = new Map<number, boolean>();
  readonly #figures = new Map<string, { values: (number | null)[]; counts: number[] }>();
  readonly #sides = { before: newSide(), after: newSide() };
  readonly #blockers: NodeSummary["blockers"] = [];
  readonly #marks = new Map<string, MarkRecord>();

  constructor(node: string, range: HistoryRange) {
    this.#node = node;
    this.#range = range;
  }

  /** The record must be of this node and within the range. One that was added before is ignored. */
  add(record: HistoryRecord): void {
    if (record.kind === "mark") {
      this.#marks.set(`${record.at} ${record.text}`, record);
    } else if (!this.#samples.has(record.at)) {
      this.#samples.set(record.at, "connections" in record.figures);
      this.#addFigures(record);
      this.#addCosts(record);
      this.#addBlockers(record);
    }
  }

  #addFigures({ at, figures: sampled }: Sample): void {
    const { sinceMs, stepMs, steps } = this.#range;
    const step = Math.floor((at - sinceMs) / stepMs);
    for (const [name, value] of Object.entries(sampled).filter(([name]) => Object.hasOwn(figures, name))) {
      const series = this.#figures.get(name) ?? {
        values: new Array<number | null>(steps).fill(null),
        counts: new Array<number>(steps).fill(0),
      };
      this.#figures.set(name, series);
      const [before, count] = [series.values[step] ?? value, (series.counts[step] ?? 0) + 1];
      const isPeak = figures[name as Figure].overTime === "max";
      series.values[step] = isPeak ? Math.max(before, value) : before + (value - before) / count;
      series.counts[step] = count;
    }
  }

  #addCosts({ at, figures: { statementLoad }, queries, tenants }: Sample): void {
    if (statementLoad !== undefined) {
      const side = this.#sides[at < this.#range.atMs ? "before" : "after"];
      side.samples += 1;
      side.ms += statementLoad * sampleMs;
      side.queries.add(queries);
      side.tenants.add(tenants);
    }
  }

  /** A process that blocks in consecutive samples is one entry. */
  #addBlockers({ at, blockers }: Sample): void {
    for (const blocker of blockers) {
      const known = this.#blockers.slice(-10).find(({ pid, toMs }) => pid === blocker.pid && toMs === at);
      if (known === undefined) {
        this.#blockers.push({ ...blocker, fromMs: at, toMs: at + sampleMs });
      } else {
        const waitSeconds = Math.max(known.waitSeconds, blocker.waitSeconds);
        Object.assign(known, blocker.waiting > known.waiting && blocker, {
          waitSeconds,
          toMs: at + sampleMs,
        });
      }
    }
  }

  get summary(): NodeSummary {
    const starts = [...this.#samples.keys()];
    const harm = ({ waiting, fromMs, toMs }: NodeSummary["blockers"][number]): number =>
      waiting * (toMs - fromMs);
    const distance = ({ at }: MarkRecord): number => Math.abs(at - this.#range.atMs);
    const marks = [...this.#marks.values()].sort(
      (a, b) => Number(a.what === "ddl") - Number(b.what === "ddl") || distance(a) - distance(b),
    );
    return {
      node: this.#node,
      sampled: periodsOf(starts),
      answered: periodsOf(starts.filter((at) => this.#samples.get(at))),
      figures: Object.fromEntries(this.#figures),
      before: sideOf(this.#sides.before),
      after: sideOf(this.#sides.after),
      blockers: this.#blockers.toSorted((a, b) => harm(b) - harm(a)).slice(0, maxBlockers),
      marks: marks.slice(0, maxMarks),
      omittedMarks: Math.max(0, marks.length - maxMarks),
    };
  }
}
