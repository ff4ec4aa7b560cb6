/**
 * npm run bench -- insight: memory, disk and the commands of diagnosis with many tables and many distinct statements,
 * and what the sampler costs.
 */
import { existsSync, globSync, statSync } from "node:fs";
import path from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { livePid } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, type TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { median } from "@quorate/lab/statistics.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Command } from "commander";
import type pg from "pg";
import { ensurePostgres } from "../scripts/build-postgres.ts";
import { InsightSwitch } from "./lib/insight-switch.ts";
import { figure, table, withRange } from "./lib/markdown.ts";
import { gatewayPidOf, gatewayUrlOf, startProduction } from "./lib/production.ts";
import { count, runBenchmark } from "./lib/program.ts";
import { cpuMicroseconds, privateKb } from "./lib/usage.ts";

type Options = {
  readonly nodes: number;
  readonly tables: number;
  readonly statements: number;
  readonly rounds: number;
  readonly seconds: number;
};

type Node = {
  readonly cluster: TestCluster;
  readonly id: string;
  readonly sidecar: number;
  readonly gateway: number;
};

const tablesInTransaction = 100;
const commands = ["tables", "indexes", "vacuum", "doctor", "queries", "history"];

async function ask<Row>({ cluster, id }: Node, sql: string): Promise<Row> {
  return withClient(cluster.superuser(id), async (client) => (await client.query(sql)).rows[0]);
}

async function addTables(client: pg.Client, tables: number): Promise<void> {
  for (let from = 0; from < tables; from += tablesInTransaction) {
    const names = Array.from(
      { length: Math.min(tablesInTransaction, tables - from) },
      (_, at) => `t${from + at}`,
    );
    await client.query(names.map((name) => `create table ${name} (id int primary key, n int)`).join("; "));
  }
}

/** Constants don't make statements distinct, so they differ in their table and in the number of their columns. */
async function sendStatements(client: pg.Client, from: number, to: number, tables: number): Promise<void> {
  for (let at = from; at < to; at++) {
    await client.query(`select id${", n".repeat(Math.floor(at / tables))} from t${at % tables} where id = 1`);
  }
}

function megabytesIn(place: string): number {
  const isDirectory = existsSync(place) && statSync(place).isDirectory();
  const files = isDirectory ? globSync("*", { cwd: place }).map((name) => path.join(place, name)) : [place];
  return files.reduce((sum, file) => sum + (statSync(file, { throwIfNoEntry: false })?.size ?? 0), 0) / 1e6;
}

async function sizesOf(node: Node): Promise<Record<string, number>> {
  const { data, history, sizes } = nodePaths(paths.node(node.cluster.dir, node.id));
  const { rows } = await ask<{ rows: number }>(
    node,
    "select count(*)::int as rows from pg_stat_statements(false)",
  );
  return {
    "the gateway's private memory, MB": privateKb(node.gateway) / 1e3,
    "the sidecar's private memory, MB": privateKb(node.sidecar) / 1e3,
    "rows of `pg_stat_statements`": rows,
    "their texts on disk, MB": megabytesIn(path.join(data, "pg_stat_tmp")),
    "`state/history/`, MB": megabytesIn(history),
    "`state/sizes.json`, MB": megabytesIn(sizes),
  };
}

async function timeCommands({ cluster }: Node): Promise<string> {
  const rows: string[][] = [];
  for (const name of commands) {
    const sinceMs = performance.now();
    const { code, stdout, stderr } = await quorate(name, "--dir", cluster.dir);
    // The exit code of doctor says what it has found.
    if ((code !== 0 && name !== "doctor") || stderr !== "" || /INCOMPLETE|NO ANSWER/.test(stdout)) {
      throw new Error(`quorate ${name} has given no whole answer:\n${stdout}${stderr}`);
    }
    console.error(stdout.split("\n").slice(0, 6).join("\n"));
    const seconds = (performance.now() - sinceMs) / 1e3;
    rows.push([`\`quorate ${name}\``, figure(seconds), String(stdout.split("\n").length - 1)]);
  }
  return table(["command", "seconds", "lines"], rows);
}

/** A client sends one statement a second, because a sampler reads less often without clients. */
async function timeSampler(
  node: Node,
  client: pg.Client,
  insight: InsightSwitch,
  options: Options,
): Promise<string> {
  const sql = "select pid from pg_stat_activity where application_name = 'quorate history'";
  const pids = [node.sidecar, (await ask<{ pid: number }>(node, sql)).pid, node.gateway];
  const percents = async (isOn: boolean): Promise<number[]> => {
    await insight.set(isOn, options.nodes);
    const [before, sinceMs] = [pids.map(cpuMicroseconds), performance.now()];
    for (let second = 0; second < options.seconds; second++) {
      await Promise.all([client.query("select"), delay(1_000)]);
    }
    const spentMs = performance.now() - sinceMs;
    return pids.map((pid, at) => (cpuMicroseconds(pid) - (before[at] ?? 0)) / spentMs / 10);
  };
  const rounds: { on: number[]; off: number[] }[] = [];
  for (let round = 0; round < options.rounds; round++) {
    const [first, second] = [await percents(round % 2 === 0), await percents(round % 2 !== 0)];
    rounds.push(round % 2 === 0 ? { on: first, off: second } : { on: second, off: first });
  }
  return table(
    ["% of a core", "with sampling", "without", "difference"],
    ["the sidecar", "its session in PostgreSQL", "the gateway"].map((title, at) => [
      title,
      ...(["on", "off"] as const).map((state) => figure(median(rounds.map((each) => each[state][at] ?? 0)))),
      withRange(rounds.map(({ on, off }) => (on[at] ?? 0) - (off[at] ?? 0))),
    ]),
  );
}

async function measure(test: Teardown, options: Options): Promise<void> {
  const { nodes, tables, statements } = options;
  await ensurePostgres();
  const insight = new InsightSwitch(test);
  const cluster = await startProduction(test, {
    args: ["--nodes", String(nodes), "--no-backup"],
    env: insight.env,
  });
  const id = await cluster.leader();
  const sidecar = livePid(paths.sidecarPid(cluster.dir, id));
  if (!sidecar) {
    throw new Error(`the sidecar of ${id} doesn't run`);
  }
  const node: Node = { cluster, id, sidecar, gateway: await gatewayPidOf(cluster, id) };
  await withClient(gatewayUrlOf(cluster, id), async (client) => {
    console.error(`creating ${tables} tables`);
    await addTables(client, tables);
    const columns = new Map([[`${tables} tables`, await sizesOf(node)]]);
    let sent = 0;
    for (const share of [0.1, 0.5, 1]) {
      const end = Math.round(share * statements);
      console.error(`sending statements up to number ${end}`);
      await sendStatements(client, sent, end, tables);
      sent = end;
      columns.set(`${end} statements`, await sizesOf(node));
    }
    console.log(await timeCommands(node));
    const last = await sizesOf(node);
    columns.set("the commands", last);
    const rows = Object.keys(last).map((name) => [
      name,
      ...[...columns.values()].map((each) => figure(each[name] ?? 0)),
    ]);
    console.log(table(["on the leader, after", ...columns.keys()], rows));
    console.log(await timeSampler(node, client, insight, options));
  });
}

const options = new Command("npm run bench -- insight")
  .description(
    "Memory, disk and the commands of diagnosis with many tables and statements, and the sampler's CPU time.",
  )
  .option("--nodes <count>", "of the cluster", count, 3)
  .option("--tables <count>", "each has one index", count, 10_000)
  .option("--statements <count>", "each is sent once", count, 100_000)
  .option("--rounds <count>", "pairs of turns with and without the sampler", count, 5)
  .option("--seconds <count>", "of each turn; a sample takes 15", count, 15)
  .parse()
  .opts<Options>();

await runBenchmark("insight", (test) => measure(test, options));
