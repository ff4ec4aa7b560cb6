/** `bench -- stack --insight`: what the statistics cost, in alternating turns of one cluster. */
import { median, medianInterval } from "@quorate/lab/statistics.ts";
import { type Cpu, countCpu, totalOf } from "./lib/cpu-by-kind.ts";
import type { InsightSwitch } from "./lib/insight-switch.ts";
import { figure, table } from "./lib/markdown.ts";
import { type Turn, takeTurn } from "./lib/turn.ts";
import { throughput } from "./stack-report.ts";
import { ask, type Side, untilReplayed } from "./stack-side.ts";

export type InsightStage = {
  readonly side: Side;
  readonly insight: InsightSwitch;
  readonly pgbench: string;
  readonly rounds: number;
  readonly seconds: number;
  readonly warmUp: number;
  readonly say: (text: string) => void;
};

export type InsightLoad = {
  readonly title: string;
  readonly builtin: string;
  readonly mode: "prepared" | "simple";
  readonly clients: number;
};

/** The second has pg_stat_statements, but neither the gateways' counting nor the sampler. */
const states = ["all", "pg_stat_statements", "none"] as const;
type State = (typeof states)[number];
type Round = Record<State, Turn<Cpu>>;
type Figure = (turn: Turn<Cpu>) => number;

const nodes = 3;

/** Archiving comes in bursts that would drown a difference of 2 %, and the statistics add nothing to it. */
const allCpu: Figure = ({ cpu, transactions }) => (totalOf(cpu) - cpu.archiving) / transactions;

async function countedCalls(side: Side): Promise<number> {
  const sql =
    "select coalesce(sum(calls), 0)::float8 as calls from pg_stat_statements(false) where userid = 'app'::regrole";
  return (await ask<{ calls: number }>(side, sql))[0]?.calls ?? 0;
}

async function turnOf(
  stage: InsightStage,
  load: InsightLoad,
  state: State,
  seconds: number,
): Promise<Turn<Cpu>> {
  const { side, insight, pgbench } = stage;
  const isTracked = state !== "none";
  await insight.set(state === "all", nodes);
  await ask(side, `alter system set pg_stat_statements.track = ${isTracked ? "top" : "none"}`);
  // A prepared statement gets its id once. One that was prepared without an id would never be counted.
  await ask(
    side,
    `alter system set compute_query_id = ${isTracked || load.mode === "prepared" ? "auto" : "off"}`,
  );
  await ask(side, "select pg_reload_conf()");
  await untilReplayed(side);
  const before = await countedCalls(side);
  const turn = await takeTurn({
    pgbench,
    url: side.urls.leader,
    countCpu: () => countCpu(side.cgroup),
    args: [`--builtin=${load.builtin}`, `--protocol=${load.mode}`],
    clients: load.clients,
    seconds,
  });
  const counted = (await countedCalls(side)) - before;
  if (counted >= turn.transactions !== isTracked) {
    throw new Error(
      `pg_stat_statements has counted ${counted} calls in ${turn.transactions} transactions with "${state}"`,
    );
  }
  return turn;
}

/** In percent: the median of the rounds, and in brackets the interval that has the true median with 90 % probability. */
function change(rounds: readonly Round[], state: State, of: Figure): string {
  const percents = rounds.map((round) => 100 * (of(round[state]) / of(round.none) - 1));
  const signed = (value: number): string => `${value < 0 ? "" : "+"}${value.toFixed(1)}`;
  const interval = medianInterval(percents)?.map(signed).join(" to ");
  return `${signed(median(percents))} %${interval === undefined ? "" : ` (${interval})`}`;
}

/** Returns the tables in Markdown. */
export async function compareInsight(stage: InsightStage, loads: readonly InsightLoad[]): Promise<string> {
  const leader = await stage.side.leadership();
  const changes: string[][] = [];
  const amounts: string[][] = [];
  const kinds = ["proxy", "backends", "control plane"] as const;
  for (const load of loads) {
    const title = `${load.title}, ${load.mode}, ${load.clients} ${load.clients === 1 ? "client" : "clients"}`;
    stage.say(title);
    // Node must have compiled both paths of the switch before a turn counts.
    for (const state of ["none", "all"] as const) {
      await turnOf(stage, load, state, stage.warmUp / 2);
    }
    const rounds: Round[] = [];
    for (let round = 0; round < stage.rounds; round++) {
      const turns: Partial<Round> = {};
      // The order rotates, so that a drift of the machine favours no state.
      for (const state of [...states, ...states].slice(round % states.length).slice(0, states.length)) {
        turns[state] = await turnOf(stage, load, state, stage.seconds);
      }
      rounds.push(turns as Round);
    }
    const changesOf = (state: State) => [allCpu, throughput].map((of) => change(rounds, state, of));
    changes.push([title, ...changesOf("all"), ...changesOf("pg_stat_statements")]);
    const medians = (of: Figure): string =>
      states.map((state) => figure(median(rounds.map((round) => of(round[state]))))).join(" / ");
    amounts.push([
      title,
      ...kinds.map((kind) => medians((turn) => turn.cpu[kind] / turn.transactions)),
      medians(allCpu),
    ]);
  }
  if ((await stage.side.leadership()) !== leader) {
    throw new Error("the leader has changed, so the run is void");
  }
  return [
    table(
      [
        "change against none",
        "all: CPU for a transaction",
        "all: throughput",
        "pg_stat_statements: CPU",
        "pg_stat_statements: throughput",
      ],
      changes,
    ),
    table([`µs of CPU for a transaction, ${states.join(" / ")}`, ...kinds, "all but archiving"], amounts),
  ].join("\n");
}
