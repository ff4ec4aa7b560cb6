/** Pure: the tables of bench/stack.ts, in Markdown. Each ratio is Quorate's figure divided by stock's. */
import { median } from "@quorate/lab/statistics.ts";
import { type Cpu, kinds, totalOf } from "./lib/cpu-by-kind.ts";
import { figure, table, withRange } from "./lib/markdown.ts";
import type { Turn } from "./lib/turn.ts";

export type Pair = { readonly ours: Turn<Cpu>; readonly stock: Turn<Cpu> };
export type Line = { readonly title: string; readonly pairs: readonly Pair[] };
type Figure = (turn: Turn<Cpu>) => number;

export const throughput: Figure = ({ transactions, seconds }) => transactions / seconds;
const p50: Figure = ({ p50Ms }) => p50Ms;
export const p99: Figure = ({ p99Ms }) => p99Ms;
const proxyCpu: Figure = ({ cpu, transactions }) => cpu.proxy / transactions;
const backendCpu: Figure = ({ cpu, transactions }) => cpu.backends / transactions;
const allCpu: Figure = ({ cpu, transactions }) => totalOf(cpu) / transactions;

export const ratioOf = ({ pairs }: Line, of: Figure): string =>
  withRange(pairs.map(({ ours, stock }) => of(ours) / of(stock)));

/** A mean, because archiving and the control plane work in bursts that most turns miss. */
function meanCpu({ pairs }: Line, side: keyof Pair, kind: (typeof kinds)[number]): number {
  const sum = (of: Figure): number => pairs.reduce((total, pair) => total + of(pair[side]), 0);
  return sum(({ cpu }) => cpu[kind]) / sum(({ transactions }) => transactions);
}

export function loadTables(lines: readonly Line[]): string {
  const both = (of: (side: keyof Pair) => number): string => `${figure(of("ours"))} / ${figure(of("stock"))}`;
  const medians = ({ pairs }: Line, of: Figure) =>
    both((side) => median(pairs.map((pair) => of(pair[side]))));
  return [
    table(
      ["Quorate ÷ stock", "throughput", "p50", "p99", "proxy's CPU", "backends' CPU", "all CPU"],
      lines.map((line) => [
        line.title,
        ...[throughput, p50, p99, proxyCpu, backendCpu, allCpu].map((of) => ratioOf(line, of)),
      ]),
    ),
    table(
      ["Quorate / stock", "transactions a second", "p50 in ms", "p99 in ms"],
      lines.map((line) => [line.title, ...[throughput, p50, p99].map((of) => medians(line, of))]),
    ),
    table(
      ["µs of CPU for a transaction, Quorate / stock", ...kinds],
      lines.map((line) => [line.title, ...kinds.map((kind) => both((side) => meanCpu(line, side, kind)))]),
    ),
  ].join("\n");
}
