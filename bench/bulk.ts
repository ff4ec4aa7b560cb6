/**
 * npm run bench -- bulk — bulk work while nobody else commits, against stock synchronous replication (`ANY 1`) with the
 * same followers. Each work runs on both in turns. Beside the ratios of the times stand the leaders' syncs, which a busy
 * machine doesn't change much. QUORATE_STOCK_BIN names the stock installation; without it, one is built.
 */
import { rm } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory, runAsPostgres } from "@quorate/common";
import { defaultSettings } from "@quorate/config/postgres-settings.ts";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { countControlSyncs } from "@quorate/lab/servers/control-syncs.ts";
import { formatRatio, median } from "@quorate/lab/statistics.ts";
import { Command } from "commander";
import { ensurePostgres } from "../scripts/build-postgres.ts";
import { type Contestants, contestants } from "./commit-modes.ts";

type Step = (server: Server) => Promise<unknown>;
type Work = { readonly name: string; readonly prepare: readonly Step[]; readonly timed: Step };
type Run = { readonly ms: number; readonly controlSyncs: number; readonly walSyncs: number };
type Pair = { readonly ours: Run; readonly stock: Run };

const options = new Command("bulk")
  .description("bulk work, beside stock synchronous replication")
  .option("--rows <n>", "of about 230 bytes each", Number, 2_000_000)
  .option("--rounds <n>", "how many", Number, 5)
  .option("--rtt <ms,…>", "round trips to the followers", "0,2")
  .option("--only <pattern>", "these works, after COPY", "")
  .parse()
  .opts<{ rows: number; rounds: number; rtt: string; only: string }>();

const timeoutMs = 3_600_000;
const stockBin = process.env["QUORATE_STOCK_BIN"] ?? (await ensurePostgres({ flavour: "stock" })).bin;
const directory = await makePostgresTempDirectory("quorate-bulk-");
const dump = path.join(directory, "bulk.dump");

function sql(statement: string): Step {
  return (server) => server.sql(statement, timeoutMs);
}

function program(name: string, ...args: string[]): Step {
  return ({ socketDirectory }) => {
    const server = ["-h", socketDirectory, "-p", "5432", "-U", "postgres", "-d", "postgres"];
    return runAsPostgres(path.join(stockBin, name), [...server, ...args], { timeoutMs });
  };
}

const withDeadRows = (remainder: number): Step[] => [
  sql(`delete from bulk where id % 10 = ${remainder}`),
  // Like a table that is larger than the buffers: VACUUM then writes the pages itself.
  sql("create extension if not exists pg_buffercache"),
  sql(
    "select count(pg_buffercache_evict(bufferid)) from pg_buffercache where relfilenode = pg_relation_filenode('bulk')",
  ),
];
const vacuum = sql(`vacuum (buffer_usage_limit '${defaultSettings["vacuum_buffer_usage_limit"]}') bulk`);

/** Each goes on with the tables of the one before. */
const allWorks: readonly Work[] = [
  {
    name: "COPY",
    prepare: [
      sql("drop table if exists bulk"),
      sql("create table bulk (id int, pad text default repeat('x', 200)) with (autovacuum_enabled = off)"),
    ],
    timed: sql(`copy bulk (id) from program 'seq ${options.rows}'`),
  },
  {
    name: "CREATE TABLE AS",
    prepare: [],
    timed: sql("create table again with (autovacuum_enabled = off) as table bulk"),
  },
  { name: "VACUUM", prepare: [sql("drop table if exists again"), ...withDeadRows(0)], timed: vacuum },
  {
    // Stock's VACUUM leaves the wait for the followers to the next commit.
    name: "VACUUM, a commit",
    prepare: withDeadRows(1),
    timed: (server) => vacuum(server).then(() => server.sql("insert into bulk values (0)", timeoutMs)),
  },
  { name: "CREATE INDEX", prepare: [], timed: sql("create index on bulk (id)") },
  {
    name: "pg_restore",
    prepare: [program("pg_dump", "-Fc", "-Z0", "-t", "bulk", "-f", dump), sql("drop table bulk")],
    timed: program("pg_restore", "--exit-on-error", dump),
  },
];

const works = allWorks.filter(({ name }) => name === "COPY" || new RegExp(options.only).test(name));

/** Since the server started. A session tells its own when it ends. */
async function walSyncsOf(server: Server): Promise<number> {
  await server.untilValue("select count(*) from pg_stat_activity where backend_type = 'client backend'", "1");
  return Number(await server.value("select sum(fsyncs) from pg_stat_io where object = 'wal'"));
}

async function measure(server: Server, work: Step): Promise<Run> {
  const walSyncsBefore = await walSyncsOf(server);
  const startedMs = performance.now();
  const controlSyncs = await countControlSyncs(server, () => work(server));
  const ms = performance.now() - startedMs;
  return { ms, controlSyncs, walSyncs: (await walSyncsOf(server)) - walSyncsBefore };
}

async function runOnBoth(all: Contestants, { prepare, timed }: Work, isOursFirst: boolean): Promise<Pair> {
  for (const mode of prepare.length === 0 ? [] : (["quorate", "on"] as const)) {
    const server = await all.use(mode);
    for (const step of prepare) {
      await step(server);
    }
  }
  const first = await measure(await all.use(isOursFirst ? "quorate" : "on"), timed);
  const second = await measure(await all.use(isOursFirst ? "on" : "quorate"), timed);
  return isOursFirst ? { ours: first, stock: second } : { ours: second, stock: first };
}

function report(name: string, pairs: readonly Pair[]): string {
  const both = (field: keyof Run): string =>
    (["ours", "stock"] as const)
      .map((side) => median(pairs.map((pair) => pair[side][field])).toFixed(0))
      .join(" / ");
  const ratio = formatRatio(pairs.map(({ ours, stock }) => ours.ms / stock.ms));
  return `${name.padEnd(16)} ${ratio}; ${both("ms")} ms; syncs of pg_control ${both("controlSyncs")}, of WAL ${both("walSyncs")}`;
}

try {
  for (const roundTripMs of options.rtt.split(",").map(Number)) {
    console.log(`${options.rows} rows, followers ${roundTripMs} ms away; medians of Quorate / stock`);
    const all = await contestants(stockBin, { scale: 1, roundTripMs, flush: undefined });
    try {
      const results = works.map((work) => ({ work, pairs: [] as Pair[] }));
      for (let round = 0; round < options.rounds; round++) {
        for (const { work, pairs } of results) {
          pairs.push(await runOnBoth(all, work, round % 2 === 0));
        }
        console.error(`round ${round + 1} of ${options.rounds}`);
      }
      console.log(results.map(({ work, pairs }) => report(work.name, pairs)).join("\n"));
    } finally {
      await all.dispose();
    }
  }
} finally {
  await rm(directory, { recursive: true, force: true });
}
