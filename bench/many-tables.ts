/**
 * What one definition costs among few and among many sharded tables: on all shards and in the gateway, up to its new map.
 * It also compares what the definition costs each shard with what it costs a database without shards.
 */
import { parseArgs } from "node:util";
import { descendants } from "@quorate/common";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import pg from "pg";
import { cpuMicroseconds } from "./lib/usage.ts";

const columns =
  "(tenant int not null, id bigint, a text, b text, c int, d numeric, at timestamptz default now(), primary key (tenant, id))";
const rounds = 10;
const tablesInSchema = 200;

/** Each round runs all of them. */
const statements = [
  `create table probe ${columns}`,
  "alter table probe add e int",
  "create index on probe (c)",
  "create view seen as select * from probe",
  "alter table probe rename a to f",
  "drop table probe cascade",
];

/** Of the processes that are there now. */
function processorMs(pid: number): number {
  return sumOf([pid, ...descendants(pid).map((each) => each.pid)].map(cpuMicroseconds)) / 1000;
}

/** Returns for each statement the median of each process with its descendants. */
async function measure(client: pg.Client, pids: readonly number[]): Promise<number[][]> {
  const times = statements.map(() => pids.map((): number[] => []));
  for (let round = 0; round < rounds; round++) {
    for (const [at, statement] of statements.entries()) {
      const beforeMs = pids.map(processorMs);
      await client.query(statement);
      await client.query("select from first where tenant = 1");
      pids.forEach((pid, of) => void times[at]?.[of]?.push(processorMs(pid) - (beforeMs[of] ?? 0)));
    }
  }
  return times.map((all) => all.map((each) => each.sort((a, b) => a - b)[rounds / 2] ?? 0));
}

const sumOf = (times: readonly number[] = []): number => times.reduce((sum, each) => sum + each, 0);

function print(title: string, figuresOf: (at: number) => readonly number[]): void {
  process.stdout.write(`${title}\n`);
  for (const [at, statement] of statements.entries()) {
    const figures = figuresOf(at).map((each) => each.toFixed(2).padStart(8));
    process.stdout.write(`${figures.join("")}  ${statement.split(" (t")[0]}\n`);
  }
}

async function measureWithoutShards(server: Server): Promise<number[][]> {
  await server.sql("create database plain");
  const client = await server.connect("", "plain");
  await client.query(`create table first ${columns}`);
  await addTables(client, 1, 20);
  await measure(client, []);
  return measure(client, [server.pid()]).finally(() => client.end());
}

async function addTables(client: pg.Client, from: number, to: number): Promise<void> {
  for (let at = from; at < to; at += tablesInSchema) {
    const count = Math.min(tablesInSchema, to - at);
    const tables = Array.from({ length: count }, (_, n) => `create table t${n} ${columns}`);
    await client.query(`create schema s${at} ${tables.join(" ")}`);
  }
}

const { values } = parseArgs({
  options: { help: { type: "boolean" }, tables: { type: "string", default: "2000" } },
});
if (values.help === true) {
  process.stdout.write("Usage: npm run bench -- many-tables [--tables 2000]\n");
} else {
  const gateways = new GatewayProcesses();
  const ends = [() => gateways.end()];
  try {
    const teardown = (end: () => Promise<void>): void => void ends.push(end);
    const { addresses, servers } = await startRawShards({ teardown }, 2, ["autovacuum = off"]);
    gateways.configure({ ...addresses, listen: { port: 0 }, authentication: { method: "trust" } });
    const { pid, port } = await gateways.start();
    const pids = [pid, ...servers.map((server) => server.pid())];
    const client = new pg.Client({ host: "127.0.0.1", port, user: "app", database: "app" });
    await client.on("error", () => {}).connect();
    await client.query("set quorate.shard_by = 'tenant'");
    await client.query(`create table first ${columns}`);
    await addTables(client, 1, 20);
    await measure(client, pids); // warms the gateway up
    const few = await measure(client, pids);
    const plain = await measureWithoutShards(servers[0] as Server);
    await addTables(client, 20, Number(values.tables));
    const many = await measure(client, pids);
    print(`ms of processor time among 20 and among ${values.tables} tables, and their ratio`, (at) => {
      const [one, other] = [sumOf(few[at]), sumOf(many[at])];
      return [one, other, other / one];
    });
    print(
      "among 20 tables: ms without shards, at home and on the other shard, and the ratios of those two",
      (at) => {
        const [[alone = 0] = [], [, home = 0, other = 0] = []] = [plain[at], few[at]];
        return [alone, home, other, home / alone, other / alone];
      },
    );
    await client.end();
  } finally {
    await Promise.all(ends.map((end) => end()));
  }
}
