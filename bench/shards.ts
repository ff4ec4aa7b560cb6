/**
 * npm run bench -- shards — what shards cost. The sides of each ratio run in turns; a ratio is the median of its rounds,
 * with a 90 % interval. Processor time is the operating system's count. That of the load's clients is left out.
 */
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { tpccScripts, tpccSql } from "@quorate/lab/load/tpcc.ts";
import { formatRatio, median } from "@quorate/lab/statistics.ts";
import { Command } from "commander";
import pg from "pg";
import { repoRoot } from "../scripts/lib/repo.ts";
import { accountsSql, reads, reports, salesSql, scripts } from "./shards-loads.ts";
import { type Cost, pgbench, psql, type Side, Site } from "./shards-site.ts";

const given = new Command("bench:shards")
  .description("processor time on one shard and on several, distributed commits, reads over shards")
  .option("--parts <list>", "what to measure", "one,unsharded,statement,commit,tpcc,snapshot,aggregate")
  .option("--rounds <count>", "rounds in turn", "7")
  .option("--size <factor>", "of the number of transactions in a round", "1")
  .option("--nodes <count>", "of each shard: 1 or 3", "3")
  .option("--shards <list>", "numbers of shards under the load like TPC-C, and for the aggregates", "1,2,4")
  .option("--only <pattern>", "only the cases whose titles match", "")
  .parse()
  .opts<Record<string, string>>();

const parts = (given["parts"] ?? "").split(",");
const rounds = Number(given["rounds"]);
const spans = /tpcc|aggregate/.test(parts.join()) ? (given["shards"] ?? "").split(",").map(Number) : [];
const sized = (count: number): number => Math.ceil(count * Number(given["size"]));
const wanted = (title: string): boolean => new RegExp(given["only"] ?? "").test(title);

/** For each side its results, round by round. Some rounds before these warm it up. */
async function inTurns<Each, Result>(sides: readonly Each[], measure: (side: Each) => Promise<Result>) {
  const results = sides.map((): Result[] => []);
  for (let round = -2; round < rounds; round++) {
    const order = [...sides.entries()];
    for (const [at, side] of round % 2 === 0 ? order : order.toReversed()) {
      const result = await measure(side);
      if (round >= 0) {
        results[at]?.push(result);
      }
    }
  }
  return results;
}

/** The medians of both, and their ratio. */
function compared<Result>(own: readonly Result[], base: readonly Result[], pick: (each: Result) => number) {
  const ratios = own.map((each, round) => pick(each) / pick(base[round] as Result));
  const [one, other] = [own, base]
    .map((all) => median(all.map(pick)))
    .map((each) => each.toFixed(each < 100 ? 1 : 0));
  return `${formatRatio(ratios)} = ${one} ÷ ${other}`.padEnd(36);
}

const row = (title: string, ...cells: string[]): void =>
  console.log(`${title.padEnd(28)}${cells.join("")}`.trimEnd());

function heading(text: string, ...columns: string[]): void {
  console.log(`\n${text}`);
  row("", ...columns.map((each) => each.padEnd(36)));
}

const costColumns = ["gateway, µs", "gateway and all servers, µs"];
const costs = (own: readonly Cost[] = [], base: readonly Cost[] = []): string[] => [
  compared(own, base, ({ gateway }) => gateway),
  compared(own, base, ({ all }) => all),
];

async function fileOf(name: string, script: string): Promise<string> {
  const file = path.join(directory, `${name}.sql`);
  await writeFile(file, script);
  return file;
}

type Case = readonly [script: keyof typeof scripts, mode: string, transactions: number, ...more: string[]];

async function compareCases(sides: readonly Side[], cases: readonly Case[]): Promise<void> {
  for (const [script, mode, transactions, ...more] of cases) {
    const title = `${more.includes("-C") ? "login and " : ""}${script}, ${mode}`;
    const args = ["-f", await fileOf(script, scripts[script]), "-M", mode, ...more];
    if (wanted(title)) {
      row(title, ...costs(...(await inTurns(sides, (side) => pgbench(side, args, sized(transactions))))));
    }
  }
}

async function oneShard(site: Site): Promise<void> {
  heading(
    "Processor time per transaction: one shard ÷ unsharded behind a plain gateway (aim: 1.05)",
    ...costColumns,
  );
  await compareCases(
    [site.side(1), site.side(0)],
    [
      ["select", "simple", 20_000],
      ["select", "extended", 20_000],
      ["select", "prepared", 20_000],
      ["batch", "prepared", 5_000],
      ["transaction", "simple", 3_000],
      ["transaction", "prepared", 3_000],
    ],
  );
}

async function unsharded(site: Site): Promise<void> {
  heading(
    "The same of an unsharded database: behind a gateway with shards ÷ a plain one (aim: 1)",
    ...costColumns,
  );
  await compareCases(
    [site.side(0, "sharded"), site.side(0)],
    [
      ["select", "prepared", 20_000],
      ["select", "simple", 1_500, "-C"],
    ],
  );
}

async function statement(site: Site): Promise<void> {
  heading(
    "The gateway's processor time for a statement, without system calls",
    "added, µs (aim: hit 1, miss 100)",
    "one shard ÷ unsharded, µs",
  );
  const program = path.join(repoRoot, "gateway/test/lib/replay.ts");
  for (const kind of ["hit, simple", "hit, extended", "hit, prepared", "miss, simple"].filter(wanted)) {
    const count = kind.startsWith("hit") ? sized(50_000) : 1_000;
    const order = { config: site.config, databases: ["shards_1", "plain"], kind, rounds, count };
    const { stdout } = await run(process.execPath, [program, JSON.stringify(order)], { timeoutMs: 600_000 });
    const [own = [], base = []]: number[][] = JSON.parse(stdout.trim().split("\n").at(-1) ?? "");
    const added = formatRatio(own.map((each, round) => each - (base[round] as number)));
    row(
      kind,
      added.padEnd(36),
      compared(own, base, (each) => each),
    );
  }
}

/** Medians, in µs. The accounts 1 and 2 are on different shards. */
async function transfers({ gateway, database }: Side): Promise<{ commit: number; whole: number }> {
  const client = new pg.Client({ host: "127.0.0.1", port: gateway.port, user: "app", database });
  await client.connect();
  const [commits, wholes]: [number[], number[]] = [[], []];
  for (let count = 0; count < sized(150); count++) {
    const begunMs = performance.now();
    await client.query("BEGIN");
    await client.query("UPDATE accounts SET balance = balance - 1 WHERE id = 1");
    await client.query("UPDATE accounts SET balance = balance + 1 WHERE id = 2");
    const workedMs = performance.now();
    await client.query("COMMIT");
    commits.push((performance.now() - workedMs) * 1000);
    wholes.push((performance.now() - begunMs) * 1000);
  }
  await client.end();
  return { commit: median(commits), whole: median(wholes) };
}

async function commit(site: Site): Promise<void> {
  heading(
    "Time by the clock, p50, one client: two shards ÷ unsharded",
    "COMMIT, µs (aim: 3.2)",
    "BEGIN to COMMIT, µs",
  );
  const [own = [], base = []] = await inTurns([site.side(2), site.side(0)], transfers);
  row(
    "a transfer",
    compared(own, base, (each) => each.commit),
    compared(own, base, (each) => each.whole),
  );
}

async function tpcc(site: Site): Promise<void> {
  heading(
    "Like TPC-C, prepared: processor time per transaction ÷ unsharded",
    ...costColumns,
    "transactions/s by the clock",
  );
  const args = ["-M", "prepared", "--random-seed", "1"];
  for (const [name, [weight, script]] of Object.entries(tpccScripts)) {
    args.push("-f", `${await fileOf(name, script)}@${weight}`);
  }
  const sides = [0, ...spans].map((count) => site.side(count));
  for (const side of sides) {
    await psql(side, tpccSql(side.database !== "plain"));
  }
  const [base = [], ...others] = await inTurns(sides, (side) => pgbench(side, args, sized(1_000)));
  for (const [at, own] of others.entries()) {
    row(
      `${spans[at]} shard${spans[at] === 1 ? "" : "s"}`,
      ...costs(own, base),
      compared(own, base, ({ tps }) => tps),
    );
  }
}

async function snapshot(site: Site): Promise<void> {
  heading(
    "Reads over 4 shards, no writes: one snapshot ÷ quorate.snapshot = local (aim: 1.1)",
    ...costColumns,
    "time by the clock, µs",
  );
  const side = site.side(4);
  await psql(side, accountsSql(true));
  const sides = [side, { ...side, options: "-cquorate.snapshot=local" }];
  for (const [title, script] of Object.entries(reads).filter(([name]) => wanted(name))) {
    const args = ["-f", await fileOf("read", script), "-M", "prepared"];
    const [own = [], base = []] = await inTurns(sides, (each) => pgbench(each, args, sized(800)));
    row(
      title,
      ...costs(own, base),
      compared(own, base, ({ tps }) => 1e6 / tps),
    );
  }
}

async function aggregate(site: Site): Promise<void> {
  const rows = sized(10_000_000);
  heading(
    `Reports over ${rows} rows, one client, no parallel workers: ÷ unsharded`,
    "time by the clock, ms",
    "processor time of all, ms",
  );
  const sides = [0, ...spans].map((count) => ({
    ...site.side(count),
    options: "-cmax_parallel_workers_per_gather=0",
  }));
  for (const [at, side] of sides.entries()) {
    await psql(side, salesSql(rows, spans[at - 1] ?? 0));
  }
  for (const [title, text] of Object.entries(reports).filter(([name]) => wanted(name))) {
    const args = ["-f", await fileOf("report", text)];
    const [base = [], ...others] = await inTurns(sides, (side) => pgbench(side, args, 1, 1));
    for (const [at, own] of others.entries()) {
      row(
        `${title}, ${spans[at]} shard${spans[at] === 1 ? "" : "s"}`,
        compared(own, base, ({ tps }) => 1000 / tps),
        compared(own, base, ({ all }) => all / 1000),
      );
    }
  }
}

for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.once(signal, () => void end().finally(() => process.exit(1)));
}

const directory = await mkdtemp(path.join(tmpdir(), "bench-shards-"));
const site = new Site();

async function end(): Promise<void> {
  await site.stop();
  await rm(directory, { recursive: true, force: true });
}

try {
  await site.start(
    [...new Set([1, 2, ...spans, ...(parts.includes("snapshot") ? [4] : [])])],
    Number(given["nodes"]),
  );
  for (const count of [0, 1, 2]) {
    await psql(site.side(count), accountsSql(count > 0));
  }
  console.log(
    `nodes per shard: ${given["nodes"]}, rounds: ${rounds}, load average before: ${loadavg()[0]?.toFixed(1)}`,
  );
  for (const [name, part] of Object.entries({
    one: oneShard,
    unsharded,
    statement,
    commit,
    tpcc,
    snapshot,
    aggregate,
  })) {
    await (parts.includes(name) && part(site));
  }
} catch (error) {
  console.error(`bench:shards: ${messageOf(error)}`);
  process.exitCode = 1;
} finally {
  await end();
}
