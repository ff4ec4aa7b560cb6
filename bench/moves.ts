/**
 * npm run bench -- moves — what it costs to give a tenant a shard of its own: the rows that are copied, and the pauses there
 * and back. It also compares the two ways in which a shard can get rid of half of a table.
 */
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Command } from "commander";
import type pg from "pg";
import { command, gatewayUrlOf, startProduction } from "./lib/production.ts";
import { count, counts, runBenchmark } from "./lib/program.ts";

const given = new Command("bench:moves")
  .description("the rows that isolating a tenant copies, and its pauses")
  .option("--tenants <list>", "rows of each tenant that is isolated", counts, [100, 50_000])
  .option("--rows <count>", "of the other tenants", count, 200_000)
  .option("--nodes <count>", "of each shard: 1 or 3", count, 3)
  .parse()
  .opts<{ tenants: number[]; rows: number; nodes: number }>();

const createSql = "create table events (team int not null, n int, note text, primary key (team, n))";
const fillSql = (team: string, rows: number): string =>
  `insert into events select ${team}, n, repeat('x', 100) from generate_series(1, ${rows}) n`;
const othersSql = fillSql("-1 - n % 2000", given.rows);

async function isolate(home: TestCluster, records: pg.Client, team: number): Promise<string> {
  const read = async (value: string) =>
    (await records.query(`select ${value} as it from quorate.workflows`)).rows[0].it;
  await command(home, ["reshard", "isolate", String(team), "--into", "s2"]);
  const copied = await read("comparison->>'rows'");
  const pauses: number[] = [];
  for (const verb of ["switch", "reverse"]) {
    await command(home, ["workflow", verb, "--max-pause", "20s"]);
    pauses.push(await read("pause_ms"));
  }
  await command(home, ["workflow", "compare"]);
  await command(home, ["workflow", "cancel"]);
  return `${copied} rows copied, pauses of ${pauses.join(" and ")} ms`;
}

async function walOf(client: pg.Client, statements: readonly string[]): Promise<string> {
  await client.query("checkpoint");
  const [{ lsn }] = (await client.query("select pg_current_wal_insert_lsn() as lsn")).rows;
  for (const sql of statements) {
    await client.query(sql);
  }
  return (await client.query("select pg_size_pretty(pg_current_wal_insert_lsn() - $1) as size", [lsn]))
    .rows[0].size;
}

async function halve(client: pg.Client): Promise<void> {
  await client.query(`${createSql}; ${othersSql}`);
  await client.query("vacuum events");
  const ways = {
    "copying the half that stays": [
      "create table half (like events including all)",
      "insert into half select * from events where team % 2 = 0",
    ],
    // In a large table, a checkpoint comes between the two.
    "deleting the half that leaves": [
      "delete from events where team % 2 <> 0",
      "checkpoint",
      "vacuum events",
    ],
  };
  for (const [way, statements] of Object.entries(ways)) {
    console.log(`${way}: ${await walOf(client, statements)} of WAL`);
  }
}

async function measure(test: Teardown): Promise<void> {
  const home = await startProduction(test, { args: ["--nodes", String(given.nodes)], shards: 2 });
  await withClient(home.superuser(await home.leader(), "postgres"), halve);
  await command(home, ["database", "shard", "app", "--accept-limits"]);
  await command(home, ["shard", "add", "s2", "--accept-limits"]);
  const leader = await home.leader();
  await withClient({ connectionString: gatewayUrlOf(home, leader) }, async (app) => {
    await app.query(`${createSql}; select quorate.shard_table('events', 'team')`);
    for (const sql of [
      othersSql,
      ...given.tenants.map((rows, team) => fillSql(String(team), rows)),
      "analyze events",
    ]) {
      await app.query(sql);
    }
  });
  await withClient(home.superuser(leader, "postgres"), async (records) => {
    for (const [team, rows] of given.tenants.entries()) {
      console.log(`a tenant of ${rows} rows: ${await isolate(home, records, team)}`);
    }
  });
}

await runBenchmark("moves", measure);
