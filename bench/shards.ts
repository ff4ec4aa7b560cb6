/**
 * npm run bench -- shards — what shards cost. The sides of each ratio run in turns; a ratio is the median of its rounds,
 * with a 90 % interval. Processor time is the operating system's count. That of the load's clients is left out.
 */
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { tpccScripts, tpccSql } from "@quorate/lab/load/tpcc.ts";
import { parseFlush } from "@quorate/lab/servers/slow-flush.ts";
import { formatRatio, median } from "@quorate/lab/statistics.ts";
import { Command } from "commander";
import { repoRoot } from "../scripts/lib/repo.ts";
import { accountsSql, capacityLoads, reads, reports, salesSql, scripts } from "./shards-loads.ts";
import { Quotas } from "./shards-quotas.ts";
import { type Cost, connect, pgbench, psql, type Side, Site } from "./shards-site.ts";

const command = new Command("bench:shards")
  .description("processor time on one shard and on several, distributed commits, reads over shards, capacity")
  .option(
    "--parts <list>",
    'what to measure; "capacity" needs the right to make cgroups',
    "one,unsharded,statement,commit,tpcc,snapshot,aggregate",
  )
  .option("--rounds <count>", "rounds in turn", "7")
  .option("--size <factor>", "of the length of a round", "1")
  .option("--nodes <count>", "of each shard: 1 or 3", "3")
  .option("--shards <list>", "numbers of shards for tpcc, aggregate and capacity", "1,2,4")
  .option("--only <pattern>", "only the cases whose titles match", "")
  .option("--flush <time>", "every flush of WAL, on all servers, is a wait of this length, for example 4ms")
  .option("--quota <cores>", "for capacity: what all nodes of a shard may use together", "0.25")
  .option("--clients <count>", "for capacity", "64")
  .option("--cgroup <directory>", "for capacity: where cgroups are made (default: in that of this process)")
  .option("--profile <directory>", "each gateway leaves a profile of its processor time there")
  .option("--short", "changes the defaults to --parts one,commit,tpcc --rounds 3 --size 0.3 --shards 1,4")
  .parse();

const short = { parts: "one,commit,tpcc", rounds: "3", size: "0.3", shards: "1,4" };
const given = command.opts<Record<string, string>>();
for (const [name, value] of "short" in given ? Object.entries(short) : []) {
  given[name] = command.getOptionValueSource(name) === "default" ? value : (given[name] as string);
}

function flushOf(text: string | undefined) {
  try {
    return text === undefined ? undefined : { ...parseFlush(text), pretended: true };
  } catch (error) {
    return command.error(messageOf(error));
  }
}

const flush = flushOf(given["flush"]);
const parts = (given["parts"] ?? "").split(",");
const rounds = Number(given["rounds"]);
const spans = /tpcc|aggregate|capacity/.test(parts.join())
  ? (given["shards"] ?? "").split(",").map(Number)
  : [];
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

const costColumns = ["gateway, µs", "all processes, µs"];
const aiming = (...aims: (number | undefined)[]): string[] =>
  costColumns.map((title, at) => (aims[at] === undefined ? title : `${title} (aim: ${aims[at]})`));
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
    "Processor time per transaction: one shard ÷ unsharded behind a plain gateway",
    ...aiming(1.2, 1.05),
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
async function transfers(side: Side): Promise<{ commit: number; whole: number }> {
  const client = await connect(side);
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
    "COMMIT, µs (aim: 3.2 with 4 ms)",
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
    ...aiming(undefined, 1.3),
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

/** It comes last, because the shards keep their quotas. */
async function capacity(site: Site): Promise<void> {
  const quota = Number(given["quota"]);
  for (const [number, cohort] of site.side(Math.max(...spans)).cohorts.entries()) {
    for (const server of cohort.servers) {
      quotas?.put(number, server.pid());
    }
  }
  heading(
    `Capacity with ${quota} cores for each shard, ${given["clients"]} clients: ÷ ${spans[0]} shard (aim: 3.2 on four)`,
    "transactions/s",
    "share of the quotas that was used",
    "gateway, cores",
  );
  for (const [title, load] of Object.entries(capacityLoads).filter(([name]) => wanted(name))) {
    // A thread of pgbench stops while it prepares, and its other clients would keep the connections that it waits for.
    const args = ["-M", "prepared", "-j", `${given["clients"]}`];
    for (const [at, [script, weight]] of load.entries()) {
      args.push("-f", `${await fileOf(`capacity-${at}`, script)}@${weight}`);
    }
    const results = await inTurns(spans, (count) =>
      pgbench(site.side(count), args, { seconds: sized(6) }, Number(given["clients"])),
    );
    for (const [at, own] of results.entries()) {
      const count = spans[at] as number;
      const cores = (pick: (cost: Cost) => number) =>
        median(own.map((each) => (pick(each) * each.tps) / 1e6));
      row(
        `${title}, ${count} shard${count === 1 ? "" : "s"}`,
        compared(own, results[0] ?? [], ({ tps }) => tps),
        (cores(({ all, gateway }) => all - gateway) / (quota * count)).toFixed(2).padEnd(36),
        cores(({ gateway }) => gateway).toFixed(2),
      );
    }
  }
}

for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.once(signal, () => void end().finally(() => process.exit(1)));
}

const directory = await mkdtemp(path.join(tmpdir(), "bench-shards-"));
const site = new Site({ flush, profile: given["profile"] && path.resolve(given["profile"]) });
const quotas = parts.includes("capacity") ? new Quotas(given["cgroup"]) : undefined;

async function end(): Promise<void> {
  quotas?.lift();
  await site.stop();
  await quotas?.remove();
  await rm(directory, { recursive: true, force: true });
}

try {
  for (let count = 0; count < Math.max(0, ...spans); count++) {
    quotas?.add(Number(given["quota"]));
  }
  const counts = [...new Set([1, 2, ...spans, ...(parts.includes("snapshot") ? [4] : [])])];
  await site.start(counts, Number(given["nodes"]));
  for (const count of [0, ...counts]) {
    await psql(site.side(count), accountsSql(count > 0));
    await site.keepOpen(site.side(count));
  }
  await (parts.includes("unsharded") && site.keepOpen(site.side(0, "sharded")));
  console.log(
    `nodes per shard: ${given["nodes"]}, flush: ${given["flush"] ?? "the disk's"}, rounds: ${rounds}, load average before: ${loadavg()[0]?.toFixed(1)}`,
  );
  for (const [name, part] of Object.entries({
    one: oneShard,
    unsharded,
    statement,
    commit,
    tpcc,
    snapshot,
    aggregate,
    capacity,
  })) {
    await (parts.includes(name) && part(site));
  }
} catch (error) {
  console.error(`bench:shards: ${messageOf(error)}`);
  process.exitCode = 1;
} finally {
  await end();
}
