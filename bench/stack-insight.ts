/**
 * `bench -- stack --insight`: what the statistics cost. A machine's speed drifts by much more than 2 % within seconds,
 * so one pgbench runs without a pause, while the statistics are switched on and off in short turns.
 */
import { setTimeout as delay } from "node:timers/promises";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type pg from "pg";
import { type Cpu, countCpu, totalOf } from "./lib/cpu-by-kind.ts";
import type { InsightSwitch } from "./lib/insight-switch.ts";
import { figure, table } from "./lib/markdown.ts";
import { command } from "./lib/production.ts";
import { type Turn, takeTurns } from "./lib/turn.ts";
import type { Side } from "./stack-side.ts";

export type InsightStage = {
  readonly side: Side & { readonly cluster: TestCluster };
  readonly insight: InsightSwitch;
  readonly pgbench: string;
  readonly rounds: number;
  /** Measured in each round, with the statistics and again without. */
  readonly seconds: number;
  readonly warmUp: number;
  readonly say: (text: string) => void;
};

export type InsightLoad = {
  readonly title: string;
  /** Of pgbench. */
  readonly args: readonly string[];
  /** In one transaction. */
  readonly statements: number;
  readonly mode: "prepared" | "simple" | "unnamed";
  readonly clients: number;
};

/** What the leader's PostgreSQL has seen: the calls in pg_stat_statements, and whether the sampler has read. */
type Seen = { readonly calls: number; readonly readings: number };
type Sample = Turn<Cpu> & Seen & { readonly isOn: boolean; readonly round: number };
type Amount = (sample: Sample) => number;

const turnSeconds = 0.25;
/** In this time, the server's processes read their settings again. */
const settleMs = 50;

const seenSql = `select coalesce(sum(calls), 0)::float8 as calls,
    (select max(query_start)::text from pg_stat_activity where application_name = 'quorate history') as read
  from pg_stat_statements(false) where userid = 'app'::regrole`;

/** Archiving comes in bursts that would drown a difference of 2 %, and the statistics add nothing to it. */
const allCpu: Amount = ({ cpu }) => totalOf(cpu) - cpu.archiving;
const transactions: Amount = (sample) => sample.transactions;

const sum = (values: readonly number[]): number => values.reduce((all, each) => all + each, 0);
const total = (samples: readonly Sample[], isOn: boolean, of: Amount): number =>
  sum(samples.filter((each) => each.isOn === isOn).map(of));
const ratio = (samples: readonly Sample[], isOn: boolean, of: Amount, per: Amount): number =>
  total(samples, isOn, of) / total(samples, isOn, per);

async function switchTo(stage: InsightStage, leader: pg.Client, load: InsightLoad, isOn: boolean) {
  await leader.query(`alter system set pg_stat_statements.track = ${isOn ? "top" : "none"}`);
  // A prepared statement gets its id once. One that was prepared without an id would never be counted.
  await leader.query(
    `alter system set compute_query_id = ${isOn || load.mode === "prepared" ? "auto" : "off"}`,
  );
  await leader.query("select pg_reload_conf()");
  await stage.insight.set(isOn, stage.side.cluster.ids.length);
  await delay(settleMs);
}

/** The rounds below 0 are the warm-up, in which Node compiles both paths of the switch. */
async function sample(stage: InsightStage, leader: pg.Client, load: InsightLoad): Promise<Sample[]> {
  const { side, pgbench, rounds, seconds, warmUp } = stage;
  const notes: Omit<Sample, keyof Turn<Cpu>>[] = [];
  const look = async () => (await leader.query<{ calls: number; read: string | null }>(seenSql)).rows[0];
  const options = {
    pgbench,
    url: side.urls.leader,
    countCpu: () => countCpu(side.cgroup),
    args: load.args,
    clients: load.clients,
    // Switching takes time too, and much of it on a busy machine.
    seconds: 10 * (warmUp + rounds * seconds),
  };
  const turns = await takeTurns(options, async (measure) => {
    for (let round = -1; round < rounds; round++) {
      for (let turn = 0; turn < (round < 0 ? warmUp : 2 * seconds) / turnSeconds; turn++) {
        const isOn = Math.abs(round + turn) % 2 === 0;
        await switchTo(stage, leader, load, isOn);
        const before = await look();
        await measure(turnSeconds);
        const after = await look();
        const calls = (after?.calls ?? 0) - (before?.calls ?? 0);
        notes.push({ isOn, round, calls, readings: after?.read === before?.read ? 0 : 1 });
      }
    }
  });
  await switchTo(stage, leader, load, true);
  return notes.map((note, at) => ({ ...note, ...(turns[at] as Turn<Cpu>) }));
}

/** The mean of the rounds in percent, and twice its standard error. A median would leave out the sampler's bursts. */
function change(samples: readonly Sample[], of: Amount, per: Amount): string {
  const rounds = [...Map.groupBy(samples, ({ round }) => round).values()];
  const logs = rounds.map((round) => Math.log(ratio(round, true, of, per) / ratio(round, false, of, per)));
  const mean = sum(logs) / logs.length;
  const error = Math.sqrt(sum(logs.map((each) => (each - mean) ** 2)) / (logs.length - 1) / logs.length);
  const margin = logs.length < 5 ? "" : ` ± ${(200 * error).toFixed(1)}`;
  return `${mean < 0 ? "" : "+"}${(100 * Math.expm1(mean)).toFixed(1)}${margin} %`;
}

async function gatewayCalls({ side }: InsightStage): Promise<number> {
  return JSON.parse(await command(side.cluster, ["queries", "--last", "3h", "--json"])).total.calls;
}

/** The product's own figures must show that the switch has worked. Returns them as the cells of a row. */
function checkSwitch(samples: readonly Sample[], load: InsightLoad, atGateways: number): string[] {
  const both = (of: Amount) => [total(samples, true, of), total(samples, false, of)] as const;
  const [[on, off], [callsOn, callsOff]] = [both(transactions), both(({ calls }) => calls)];
  if (callsOn < 0.9 * on || callsOff > 0.1 * off) {
    throw new Error(`pg_stat_statements has counted ${callsOn} calls while on, and ${callsOff} while off`);
  }
  // Gateways are asked only at the end, so their count includes a part of the pauses between the turns.
  const seconds = sum(samples.map((each) => each.seconds));
  const spanSeconds = ((samples.at(-1)?.fromMs ?? 0) - (samples[0]?.fromMs ?? 0)) / 1_000 + turnSeconds;
  const share = atGateways / ((load.statements * (on + off) * spanSeconds) / seconds);
  if (!(share > 0.25 && share < 0.8)) {
    throw new Error(`the gateways have counted ${figure(100 * share)} % of the statements, instead of half`);
  }
  const readings = both((each) => each.readings).join(" / ");
  return [`${on} / ${off}`, `${callsOn} / ${callsOff}`, readings, `${Math.round(100 * share)} %`];
}

/** Returns the tables in Markdown. */
export async function compareInsight(stage: InsightStage, loads: readonly InsightLoad[]): Promise<string> {
  await command(stage.side.cluster, ["cluster", "set", "allow_alter_system=on"]);
  const leadership = await stage.side.leadership();
  const changes: string[][] = [];
  const amounts: string[][] = [];
  const checks: string[][] = [];
  const kinds = ["proxy", "backends", "control plane"] as const;
  let counted = await gatewayCalls(stage);
  for (const load of loads) {
    const title = `${load.title}, ${load.mode}, ${load.clients} ${load.clients === 1 ? "client" : "clients"}`;
    stage.say(title);
    const all = await withClient(stage.side.superuser, (leader) => sample(stage, leader, load));
    const samples = all.filter(({ round }) => round >= 0);
    const cells = [
      change(samples, allCpu, transactions),
      change(samples, ({ cpu }) => cpu.proxy + cpu.backends, transactions),
      change(samples, transactions, (each) => each.seconds),
    ];
    stage.say(`${title}: CPU ${cells[0]}, throughput ${cells[2]}`);
    changes.push([title, ...cells]);
    const each = (of: Amount): string =>
      [true, false].map((isOn) => figure(ratio(samples, isOn, of, transactions))).join(" / ");
    amounts.push([title, ...kinds.map((kind) => each(({ cpu }) => cpu[kind])), each(allCpu)]);
    const before = counted;
    counted = await gatewayCalls(stage);
    checks.push([title, ...checkSwitch(all, load, counted - before)]);
  }
  if ((await stage.side.leadership()) !== leadership) {
    throw new Error("the leader has changed, so the run is void");
  }
  const seen = [
    "transactions",
    "calls in pg_stat_statements",
    "readings of the sampler",
    "counted by gateways",
  ];
  return [
    table(["change with the statistics", "all CPU", "CPU of proxy and backends", "throughput"], changes),
    table(["µs of CPU for a transaction, on / off", ...kinds, "all but archiving"], amounts),
    table(["check of the switch, on / off", ...seen], checks),
  ].join("\n");
}
