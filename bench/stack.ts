/**
 * npm run bench -- stack: the cluster that `npm start` makes, beside the stack that a team would run instead.
 * docs/internals/evidence.md#beside-a-stock-stack describes the method. Tables go to standard output as Markdown, and progress to standard error.
 */
import { availableParallelism } from "node:os";
import path from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { commandLine, run } from "@quorate/common";
import { quorateBin } from "@quorate/lab/clusters/cluster.ts";
import { median } from "@quorate/lab/statistics.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Command } from "commander";
import { ensurePostgres } from "../scripts/build-postgres.ts";
import { type Cpu, countCpu, kindOf } from "./lib/cpu-by-kind.ts";
import { enterOwnNetwork, type FarPorts, farPorts } from "./lib/far-ports.ts";
import { InsightSwitch } from "./lib/insight-switch.ts";
import { figure, table, withRange } from "./lib/markdown.ts";
import { untilFirstBackup } from "./lib/production.ts";
import { count, counts, runBenchmark, someOf } from "./lib/program.ts";
import { type Turn, takeTurn } from "./lib/turn.ts";
import { compareInsight } from "./stack-insight.ts";
import { startQuorate } from "./stack-quorate.ts";
import { type Line, loadTables, type Pair, p99, ratioOf, throughput } from "./stack-report.ts";
import { ask, type Side, untilArchived, untilReplayed } from "./stack-side.ts";
import { longestFreezeSeconds, startStock, stockPrograms } from "./stack-stock.ts";

const loads = {
  tpcb: { title: "TPC-B", script: "--builtin=tpcb-like", statements: 7, clients: [1, 8, 32] },
  read: { title: "point reads", script: "--builtin=select-only", statements: 1, clients: [1, 32] },
  web: {
    title: "a web request",
    script: `--file=${import.meta.dirname}/web-request.sql`,
    statements: 8,
    clients: [8],
  },
} as const;
const loadNames = ["tpcb", "read", "web"] as const;
const modes = ["prepared", "simple"] as const;
const cases = ["leader", "follower", "far", "latency", "control", "status"] as const;
const caseTitles = { leader: "", follower: ", at a follower's gateway", far: ", followers 1 ms away" };

type Options = {
  readonly cases: readonly (typeof cases)[number][];
  readonly loads: readonly (typeof loadNames)[number][];
  readonly modes: readonly (typeof modes)[number][];
  readonly clients?: readonly number[];
  readonly rounds: number;
  readonly seconds: number;
  readonly warmUp: number;
  readonly latencySeconds: number;
  readonly controlSeconds: number;
  readonly rate: number;
  readonly scale: number;
  readonly keep?: boolean;
  readonly insight?: boolean;
};

type Load = {
  readonly where: keyof typeof caseTitles;
  readonly load: (typeof loadNames)[number];
  /** `unnamed` parses each statement anew in the extended protocol, as node-postgres does. */
  readonly mode: (typeof modes)[number] | "unnamed";
  readonly clients: number;
  /** Transactions a second. Without it, the clients send as many as they can. */
  readonly rate?: number;
};

type Stage = {
  readonly ours: Side;
  readonly stock: Side;
  readonly pgbench: string;
  readonly scale: number;
  /** What each side's `leadership` said at first. */
  readonly leaders: ReadonlyMap<Side, string>;
  readonly far: FarPorts | undefined;
};

const scriptOf = ({ load, mode, rate }: Load, scale: number): string[] => [
  loads[load].script,
  `--protocol=${mode === "unnamed" ? "extended" : mode}`,
  ...(load === "web" ? [`--scale=${scale}`] : []),
  ...(rate === undefined ? [] : [`--rate=${rate}`]),
];

const say = (text: string): void =>
  console.error(`[${(performance.now() / 1_000).toFixed(0).padStart(4)} s] ${text}`);

/** Only the first of the modes is used away from the leader, and only commits wait for far followers. */
function plan(options: Options): Load[] {
  const modesOf = (where: Load["where"], load: Load["load"]): readonly Load["mode"][] =>
    load === "web" ? ["unnamed"] : options.modes.slice(0, where === "leader" ? undefined : 1);
  const unlimited = (["leader", "follower", "far"] as const)
    .filter((where) => options.cases.includes(where))
    .flatMap((where) =>
      options.loads
        .filter((load) => where !== "far" || load === "tpcb")
        .flatMap((load) =>
          modesOf(where, load).flatMap((mode) =>
            (options.clients ?? loads[load].clients).map((clients) => ({ where, load, mode, clients })),
          ),
        ),
    );
  const limited: Load = { where: "leader", load: "web", mode: "unnamed", clients: 8, rate: options.rate };
  return options.cases.includes("latency") ? [...unlimited, limited] : unlimited;
}

async function checkLeader({ leaders }: Stage, side: Side): Promise<void> {
  const now = await side.leadership();
  if (now !== leaders.get(side)) {
    throw new Error(
      `the leader of ${side.name} changed from ${leaders.get(side)} to ${now}, so the run is void`,
    );
  }
}

/** Freezes the other side, and waits until this one is whole. Returns the ports of its followers' connections. */
async function giveMachineTo(stage: Stage, side: Side): Promise<number[]> {
  await (side === stage.ours ? stage.stock : stage.ours).cgroup.freeze();
  side.cgroup.thaw();
  await checkLeader(stage, side);
  return untilReplayed(side);
}

/** A light load meets a checkpoint and a full WAL segment only every few minutes, so each turn is given one of each. */
async function checkpointAfter(side: Side, seconds: number): Promise<void> {
  await delay(seconds * 1_000);
  await ask(side, "checkpoint");
  await ask(side, "select pg_switch_wal()");
}

/** After a long freeze, all periodic work of a side is due at once. In a running cluster it never is. */
const catchUpMs = 5_000;

async function turnOf(
  stage: Stage,
  side: Side,
  each: Load,
  seconds: number,
  isRepeated = false,
): Promise<Turn<Cpu>> {
  const ports = await giveMachineTo(stage, side);
  await stage.far?.choose(each.where === "far" ? ports : []);
  if (each.rate !== undefined) {
    await delay(catchUpMs);
  }
  const delayedBefore = stage.far?.packets() ?? 0;
  const [turn] = await Promise.all([
    takeTurn({
      pgbench: stage.pgbench,
      url: side.urls[each.where === "follower" ? "follower" : "leader"],
      countCpu: () => countCpu(side.cgroup),
      args: scriptOf(each, stage.scale),
      clients: each.clients,
      seconds,
    }),
    each.rate === undefined ? undefined : checkpointAfter(side, seconds / 2),
  ]);
  if (String(await untilReplayed(side)) !== String(ports)) {
    // After a long freeze, a replication connection may time out just when the turn begins.
    if (isRepeated) {
      throw new Error(`a follower of ${side.name} reconnected in two turns in a row, so the run is void`);
    }
    say(`a follower of ${side.name} reconnected, so the turn is repeated`);
    return turnOf(stage, side, each, seconds, true);
  }
  if (turn.cpu.proxy === 0 || turn.cpu.backends === 0) {
    throw new Error(`the proxy or the backends of ${side.name} were not recognized by their command lines`);
  }
  const delayed = (stage.far?.packets() ?? 0) - delayedBefore;
  if (each.where === "far" && !(delayed >= turn.transactions / each.clients)) {
    throw new Error(`only ${delayed} packets of ${side.name} were delayed for ${turn.transactions} commits`);
  }
  await stage.far?.choose([]);
  await checkLeader(stage, side);
  return turn;
}

const pairOf = async (stage: Stage, each: Load, seconds: number): Promise<Pair> => ({
  ours: await turnOf(stage, stage.ours, each, seconds),
  stock: await turnOf(stage, stage.stock, each, seconds),
});

async function compareLoads(stage: Stage, options: Options): Promise<Line[]> {
  const lines: Line[] = [];
  const warm = new Set<string>();
  for (const each of plan(options)) {
    // A gateway's code is compiled while it runs, and the first changes after a checkpoint write whole pages.
    const entry = `${each.load} at the ${each.where === "follower" ? "follower" : "leader"}`;
    if (!warm.has(entry)) {
      warm.add(entry);
      say(`warming up: ${entry}`);
      await pairOf(
        stage,
        { where: each.where, load: each.load, mode: each.mode, clients: 32 },
        options.warmUp,
      );
    }
    const isLimited = each.rate !== undefined;
    const pairs: Pair[] = [];
    for (let round = 0; round < options.rounds; round++) {
      pairs.push(await pairOf(stage, each, isLimited ? options.latencySeconds : options.seconds));
    }
    const clients = `${each.clients} ${each.clients === 1 ? "client" : "clients"}`;
    const line = {
      title: `${loads[each.load].title}, ${each.mode}, ${isLimited ? `${each.rate} a second` : clients}${caseTitles[each.where]}`,
      pairs,
    };
    say(`${line.title}: throughput ${ratioOf(line, throughput)}, p99 ${ratioOf(line, p99)}`);
    lines.push(line);
  }
  return lines;
}

/** Both sides run at once here: Patroni works once in 10 s, and would do that work at each thaw instead. */
async function compareControlPlanes(
  stage: Stage,
  { controlSeconds: seconds, rate }: Options,
): Promise<string> {
  const sides = [stage.ours, stage.stock];
  for (const side of sides) {
    side.cgroup.thaw();
    await checkLeader(stage, side);
  }
  const row = (title: string, [ours = 0, stock = 0]: readonly number[]): string[] => [
    title,
    ...[ours / 10_000, stock / 10_000, ours / stock].map(figure),
  ];
  const load = () =>
    Promise.all(
      sides.map(({ urls, cgroup }) =>
        takeTurn({
          pgbench: stage.pgbench,
          url: urls.leader,
          countCpu: () => countCpu(cgroup),
          args: ["--protocol=prepared", `--rate=${rate}`],
          clients: 4,
          seconds,
        }),
      ),
    );
  say(`the control planes at ${rate} transactions a second`);
  await load(); // A new sidecar still compiles its code.
  const loaded = await load();
  say("the control planes at rest");
  await delay(3_000);
  const stops = sides.map(({ cgroup }) => countCpu(cgroup));
  await delay(seconds * 1_000);
  const resting = stops.map((stop) => stop()["control plane"] / seconds);
  await Promise.all(sides.map((side) => checkLeader(stage, side)));
  const rates = loaded.map((turn) => figure(throughput(turn))).join(" / ");
  return table(
    ["control plane of three nodes, % of a core", "Quorate", "stock", "ratio"],
    [
      row("at rest", resting),
      row(
        `TPC-B at ${rates} transactions a second`,
        loaded.map((turn) => turn.cpu["control plane"] / turn.seconds),
      ),
    ],
  );
}

async function compareStatus(stage: Stage, dir: string): Promise<string> {
  say("quorate status");
  await giveMachineTo(stage, stage.ours);
  const timeMs = async (...args: string[]): Promise<number> => {
    const sinceMs = performance.now();
    await run(process.execPath, args);
    return performance.now() - sinceMs;
  };
  const calls: { status: number; empty: number }[] = [];
  for (let call = 0; call < 9; call++) {
    calls.push({ status: await timeMs(quorateBin, "status", "--dir", dir), empty: await timeMs("-e", "0") });
  }
  const medians = (["status", "empty"] as const).map((name) =>
    figure(median(calls.map((each) => each[name]))),
  );
  return table(
    ["", "`quorate status`", "`node -e 0`", "ratio"],
    [["ms", ...medians, withRange(calls.map(({ status, empty }) => status / empty))]],
  );
}

async function fill(side: Side, pgbench: string, scale: number): Promise<void> {
  await run(pgbench, ["--initialize", "--quiet", `--scale=${scale}`, side.urls.leader], {
    timeoutMs: 3_600_000,
  });
  await ask(side, "select pg_switch_wal()");
  await ask(side, "checkpoint");
  await untilReplayed(side);
  await untilArchived(side);
}

function describe({ name, urls, superuser, cgroup }: Side): string {
  const processes = cgroup
    .pids()
    .map((pid) => `  ${pid}\t${kindOf(pid)}\t${commandLine(pid).slice(0, 150).trim()}`);
  const socket = `host=${superuser.host} port=${superuser.port} user=postgres dbname=app`;
  return [
    name,
    `  leader: ${urls.leader}`,
    `  follower: ${urls.follower}`,
    `  superuser: ${socket}`,
    ...processes,
  ].join("\n");
}

/** There is no stock side here: one cluster takes turns with and without its statistics. */
async function measureInsight(test: Teardown, options: Options): Promise<void> {
  await ensurePostgres();
  const insight = new InsightSwitch(test);
  say("starting Quorate, and loading the tables");
  const ours = await startQuorate(test, insight.env);
  const pgbench = path.join(ours.cluster.bin, "pgbench");
  await untilFirstBackup(ours.cluster);
  await fill(ours, pgbench, options.scale);
  const lines = plan({ ...options, cases: ["leader"], clients: options.clients ?? [8] }).map((each) => ({
    ...loads[each.load],
    mode: each.mode,
    args: scriptOf(each, options.scale),
    clients: each.clients,
  }));
  const { rounds, seconds, warmUp } = options;
  console.log(
    `${availableParallelism()} cores. Scale ${options.scale}, ${rounds} rounds of ${seconds} s with the statistics and as long without.\n`,
  );
  console.log(await compareInsight({ side: ours, insight, pgbench, rounds, seconds, warmUp, say }, lines));
}

async function measure(test: Teardown, options: Options): Promise<void> {
  if (Math.max(options.seconds, options.warmUp, options.latencySeconds) > longestFreezeSeconds) {
    throw new Error(
      `a turn can take at most ${longestFreezeSeconds} s, or the frozen Patroni loses its lease`,
    );
  }
  await ensurePostgres();
  const programs = await stockPrograms();
  const needsDelay = options.keep !== true && plan(options).some(({ where }) => where === "far");
  if (needsDelay) {
    await enterOwnNetwork();
  }
  const far = needsDelay ? await farPorts(test, 1_000) : undefined;
  const pgbench = path.join(programs.bin, "pgbench");
  say("starting Quorate");
  const ours = await startQuorate(test);
  say("starting the stock stack, and loading the tables");
  const [stock] = await Promise.all([
    startStock(test, programs, ours).then((side) => fill(side, pgbench, options.scale).then(() => side)),
    untilFirstBackup(ours.cluster).then(() => fill(ours, pgbench, options.scale)),
  ]);
  await run("sync", ["--file-system", ours.cluster.dir], { timeoutMs: 300_000 });
  if (options.keep === true) {
    console.log(`${describe(ours)}\n${describe(stock)}\npgbench: ${pgbench}\ncluster: ${ours.cluster.dir}`);
    console.log(`Both sides run until process ${process.pid} gets SIGINT or SIGTERM.`);
    return new Promise(() => setInterval(() => undefined, 60_000));
  }
  const leaders = new Map([
    [ours as Side, await ours.leadership()],
    [stock, await stock.leadership()],
  ]);
  const stage: Stage = { ours, stock, pgbench, scale: options.scale, leaders, far };
  const [server] = await ask<{ server_version: string }>(stock, "show server_version");
  console.log(
    `${availableParallelism()} cores, PostgreSQL ${server?.server_version}, ${programs.versions}. ` +
      `Scale ${options.scale}, ${options.rounds} pairs of turns of ${options.seconds} s.\n`,
  );
  const lines = await compareLoads(stage, options);
  if (lines.length > 0) {
    console.log(loadTables(lines));
  }
  if (options.cases.includes("control")) {
    console.log(await compareControlPlanes(stage, options));
  }
  if (options.cases.includes("status")) {
    console.log(await compareStatus(stage, ours.cluster.dir));
  }
}

const options = new Command("npm run bench -- stack")
  .description(
    "Quorate as npm start makes it, beside Patroni, etcd, PgBouncer and pgBackRest. It needs root.",
  )
  .option(
    "--cases <list>",
    "leader and follower: where clients enter; far: followers 1 ms away; latency: a web request at a fixed rate; control: the control plane's CPU; status",
    someOf(cases),
    [...cases],
  )
  .option("--loads <list>", "pgbench's TPC-B, its point reads, and a web request", someOf(loadNames), [
    ...loadNames,
  ])
  .option(
    "--modes <list>",
    "of pgbench's loads; the cases follower and far use only the first",
    someOf(modes),
    [...modes],
  )
  .option("--clients <list>", "(default: 1,8,32 for tpcb, 1,32 for read and 8 for web)", counts)
  .option("--rounds <count>", "pairs of turns for each line", count, 3)
  .option("--seconds <count>", "measured in each turn", count, 2)
  .option("--warm-up <seconds>", "for each load and entry", count, 8)
  .option("--latency-seconds <count>", "measured in each turn of the case latency", count, 30)
  .option("--control-seconds <count>", "under load, and again at rest", count, 20)
  .option("--rate <count>", "transactions a second in the cases latency and control", count, 150)
  .option("--scale <count>", "of pgbench", count, 10)
  .option("--insight", "compare Quorate with itself, with and without its statistics; use 15 rounds or more")
  .option("--keep", "measure nothing: start both sides, print their URLs and processes, and wait")
  .parse()
  .opts<Options>();

await runBenchmark("stack", (test) => (options.insight === true ? measureInsight : measure)(test, options));
