/** Counts the verdicts and times of a replay by statement. Its memory is bounded, however long the workload is. */
import type { Verdict } from "./judge.ts";
import type { Step } from "./steps.ts";

type Noted = Exclude<Verdict, { kind: "same" }>;

/** The first time that a statement had this verdict, and how often it had it with any constants. */
export type Case = Omit<Noted, "kind"> & {
  readonly line: number;
  readonly statement: string;
  readonly parameters?: readonly (string | null)[];
  count: number;
};

/** The times are means over the runs that were slow. */
export type SlowStatement = {
  readonly line: number;
  readonly statement: string;
  readonly runs: number;
  readonly slowRuns: number;
  readonly plainMs: number;
  readonly shardedMs: number;
};

type Times = { -readonly [Field in keyof SlowStatement]: SlowStatement[Field] };

const maxCasesOfKind = 1_000;
const maxTimed = 10_000;
const maxTextCharacters = 2_000;
const maxParameters = 20;

/** A run is slow if it takes this many times as long on shards, and at least `minLossMs` longer. */
const slowFactor = 5;
const minLossMs = 5;
/** A busy machine or a first use makes single runs slow. So it takes several of them, or a large loss. */
const minSlowRuns = 5;
const largeLossMs = 1_000;

/** A part of a long text would keep all of it in memory, so it is copied. */
export const kept = (text: string): string =>
  [...text.slice(0, maxTextCharacters), ...(text.length > maxTextCharacters ? " …" : "")].join("");

export class Tally {
  readonly counts = { same: 0, expected: 0, failed: 0, refused: 0, different: 0 };
  readonly #cases = new Map<Noted["kind"], Map<string, Case>>();
  readonly #times = new Map<string, Times>();

  /** `shape`: the same for all statements that differ only in their constants. */
  add({ line, sql, parameters = [] }: Step, shape: string, verdict: Verdict): void {
    this.counts[verdict.kind]++;
    // 25P02 only repeats that an earlier statement of the transaction has failed.
    if (verdict.kind === "same" || (verdict.kind === "failed" && verdict.reason === "ERROR 25P02")) {
      return;
    }
    const { kind, reason, plain, sharded } = verdict;
    const cases = this.#cases.get(kind) ?? new Map<string, Case>();
    this.#cases.set(kind, cases);
    const key = `${reason}\n${shape}`;
    const known = cases.get(key);
    if (known !== undefined) {
      known.count++;
    } else if (cases.size < maxCasesOfKind) {
      const shown = parameters.slice(0, maxParameters).map((value) => value && kept(value));
      const first = { line, statement: kept(sql), ...(shown.length > 0 && { parameters: shown }) };
      cases.set(key, { ...first, count: 1, reason, plain: plain.map(kept), sharded: sharded.map(kept) });
    }
  }

  time({ line, sql }: Step, shape: string, plainMs: number, shardedMs: number): void {
    const isSlow = shardedMs >= slowFactor * plainMs && shardedMs - plainMs >= minLossMs;
    let times = this.#times.get(shape);
    // The last half of the room is kept for statements whose first run is slow.
    if (times === undefined && this.#times.size < (isSlow ? maxTimed : maxTimed / 2)) {
      times = { line, statement: kept(sql), runs: 0, slowRuns: 0, plainMs: 0, shardedMs: 0 };
      this.#times.set(shape, times);
    }
    if (times !== undefined) {
      times.runs++;
      times.slowRuns += Number(isSlow);
      times.plainMs += isSlow ? plainMs : 0;
      times.shardedMs += isSlow ? shardedMs : 0;
    }
  }

  /** In the order of the file, because an early difference may cause later ones. */
  cases(kind: Noted["kind"]): Case[] {
    return [...(this.#cases.get(kind)?.values() ?? [])].sort((one, other) => one.line - other.line);
  }

  /** Those that were slow in most of their runs, with the largest loss first. */
  slower(): SlowStatement[] {
    const lossOf = ({ plainMs, shardedMs }: Times): number => shardedMs - plainMs;
    const mean = (sumMs: number, count: number): number => Math.round((100 * sumMs) / count) / 100;
    return [...this.#times.values()]
      .filter(({ runs, slowRuns }) => 2 * slowRuns > runs)
      .filter((times) => times.slowRuns >= minSlowRuns || lossOf(times) >= largeLossMs)
      .sort((one, other) => lossOf(other) - lossOf(one))
      .map((times) => ({
        ...times,
        plainMs: mean(times.plainMs, times.slowRuns),
        shardedMs: mean(times.shardedMs, times.slowRuns),
      }));
  }
}
