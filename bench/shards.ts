/**
 * npm run bench -- shards — what shards cost. The sides of each ratio run in turns; a ratio is the median of its rounds,
 * with a 90 % interval. Processor time is the operating system's count. That of the load's clients is left out.
 */
import { loadavg } from "node:os";
import { messageOf } from "@quorate/common";
import { tpccScripts, tpccSql } from "@quorate/lab/load/tpcc.ts";
import { parseFlush } from "@quorate/lab/servers/slow-flush.ts";
import { formatRatio, median } from "@quorate/lab/statistics.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Command } from "commander";
import { counts, count as positive, runBenchmark, someOf } from "./lib/program.ts";
import { checkCitus, startCitus } from "./shards-citus.ts";
import { accountsSql, reads, reports, salesSql, scripts, transfer } from "./shards-loads.ts";
import { type MixCost, measureMix, mixScripts, mixSql, notOnCitus } from "./shards-mix.ts";
import { type Cost, connect, pgbench, psql, type Side, Site } from "./shards-site.ts";

const partNames = ["one", "unsharded", "commit", "beside", "tpcc", "mix", "snapshot", "aggregate"] as const;

type Options = {
  readonly parts: readonly (typeof partNames)[number][];
  readonly rounds: number;
  readonly size: string;
  readonly nodes: number;
  readonly shards: readonly number[];
  readonly only: string;
  readonly flush?: string;
  readonly citus?: string;
};

const command = new Command("npm run bench -- shards")
  .description("processor time on one shard and on several, distributed commits, reads over shards")
  .option("--parts <list>", "what to measure", someOf(partNames), [...partNames])
  .option("--rounds <count>", "rounds in turn", positive, 7)
  .option("--size <factor>", "of the length of a round", "1")
  .option("--nodes <count>", "of each shard: 1 or 3", positive, 3)
  .option("--shards <list>", "numbers of shards for tpcc and aggregate", counts, [1, 2, 4])
  .option("--only <pattern>", "only the cases whose titles match", "")
  .option("--flush <time>", "every flush of WAL, on all servers, is a wait of this length, for example 4ms")
  .option(
    "--citus <directory>",
    "for mix: the programs of a PostgreSQL with Citus, which becomes a third side",
  )
  .parse();

const given = command.opts<Options>();

function flushOf(text: string | undefined) {
  try {
    return text === undefined ? undefined : { ...parseFlush(text), pretended: true };
  } catch (error) {
    return command.error(messageOf(error));
  }
}

const flush = flushOf(given.flush);
const { parts, rounds } = given;
if (given.citus !== undefined && (given.nodes !== 1 || flush !== undefined || !parts.includes("mix"))) {
  command.error(
    "Citus runs in the part mix, without followers and with the disk's flush. Use --parts mix --nodes 1, and no --flush.",
  );
}
const spans = /tpcc|aggregate/.test(parts.join()) ? given.shards : [];
const sized = (count: number): number => Math.ceil(count * Number(given.size));
const wanted = (title: string): boolean => new RegExp(given.only).test(title);

/** For each side its results, round by round. One more round before these warms it up. */
async function inTurns<Each, Result>(sides: readonly Each[], measure: (side: Each) => Promise<Result>) {
  const results = sides.map((): Result[] => []);
  for (let round = -1; round < rounds; round++) {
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

const sidesOf = (site: Site, sizes: readonly number[]): Promise<Side[]> =>
  Promise.all(sizes.map((size) => site.side(size)));

type Case = readonly [script: keyof typeof scripts, mode: string, transactions: number, ...more: string[]];

async function compareCases(site: Site, sides: readonly Side[], cases: readonly Case[]): Promise<void> {
  for (const [script, mode, transactions, ...more] of cases) {
    const title = `${more.includes("-C") ? "login and " : ""}${script}, ${mode}`;
    const args = ["-f", site.fileOf(script, scripts[script]), "-M", mode, ...more];
    if (wanted(title)) {
      row(title, ...costs(...(await inTurns(sides, (side) => pgbench(side, args, sized(transactions))))));
    }
  }
}

async function oneShard(site: Site): Promise<void> {
  heading("Processor time per transaction: one shard ÷ unsharded", ...aiming(1.2, 1.05));
  await compareCases(
    site,
    [await site.side(1), await site.side(0)],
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

async function unsharded(site: Site, test: Teardown): Promise<void> {
  const other = await Site.start(test, { nodes: given.nodes, mostShards: 1, flush });
  const plain = await other.side(0);
  await psql(plain, accountsSql(false));
  await other.keepOpen(plain);
  heading(
    "The same of an unsharded database: in a cluster with shards ÷ in one without (aim: 1)",
    ...costColumns,
  );
  await compareCases(
    site,
    [await site.side(0), plain],
    [
      ["select", "prepared", 20_000],
      ["select", "simple", 1_500, "-C"],
    ],
  );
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
  const [own = [], base = []] = await inTurns([await site.side(2), await site.side(0)], transfers);
  row(
    "a transfer",
    compared(own, base, (each) => each.commit),
    compared(own, base, (each) => each.whole),
  );
}

/**
 * What it costs that a statement on one shard sees whole commits. With quorate.snapshot = local it doesn't, so that is
 * the peer. Transfers run all the time on the same table, and half of them commit on both shards.
 */
async function beside(site: Site): Promise<void> {
  heading(
    "Transactions for one key while transfers commit on 2 shards: default ÷ quorate.snapshot = local (aim: 1.05)",
    "time by the clock, µs",
    "transfers/s",
  );
  const side = await site.side(2);
  const sides = [side, { ...side, options: "-cquorate.snapshot=local" }];
  const argsOf = (name: string, script: string) => ["-f", site.fileOf(name, script), "-M", "prepared"];
  const length = { seconds: sized(4) };
  for (const name of (["select", "transaction"] as const).filter(wanted)) {
    const [own = [], base = []] = await inTurns(sides, (each) =>
      Promise.all([
        pgbench(each, argsOf(name, scripts[name]), length, 4),
        pgbench(side, argsOf("transfer", transfer), length, 2),
      ]),
    );
    row(
      name,
      compared(own, base, ([{ tps }]) => 4e6 / tps),
      compared(own, base, ([, { tps }]) => tps),
    );
  }
}

async function tpcc(site: Site): Promise<void> {
  heading(
    "Like TPC-C, prepared: processor time per transaction ÷ unsharded",
    ...aiming(undefined, 1.3),
    "transactions/s by the clock",
  );
  const args = ["-M", "prepared", "--random-seed", "1"];
  for (const [name, [weight, script]] of Object.entries(tpccScripts)) {
    args.push("-f", `${site.fileOf(name, script)}@${weight}`);
  }
  const sides = await sidesOf(site, [0, ...spans]);
  for (const [at, side] of sides.entries()) {
    await psql(side, tpccSql(at > 0));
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

async function mix(site: Site, test: Teardown): Promise<void> {
  const rows = sized(200_000);
  const [sharded, plain] = [await site.side(2), await site.side(0)];
  const citus = given.citus === undefined ? undefined : await startCitus(test, given.citus);
  console.error(`loading ${rows} rows into each side`);
  await psql(sharded, mixSql(rows, "shards"));
  await psql(plain, mixSql(rows, "unsharded"));
  await (citus && psql(citus, mixSql(rows, "citus")));
  heading(
    `An application's statements, unnamed, with ${rows} rows: 2 shards ÷ unsharded${citus ? `, and ÷ ${citus.version}` : ""}`,
    "runs/s",
    "p99, µs",
    ...costColumns,
    "round trips",
  );
  const figures = (own: readonly MixCost[], base: readonly MixCost[]): string[] => [
    compared(own, base, ({ tps }) => tps),
    compared(own, base, ({ p99Us }) => p99Us),
    ...costs(own, base),
  ];
  for (const [title, script] of Object.entries(mixScripts(rows)).filter(([name]) => wanted(name))) {
    const sides = [sharded, plain, ...(citus === undefined || notOnCitus.includes(title) ? [] : [citus])];
    const [own = [], base = [], peer] = await inTurns(sides, (side) =>
      measureMix(site, side, script, sized(3)),
    );
    row(
      title,
      ...figures(own, base),
      compared(own, base, ({ trips }) => trips),
    );
    if (citus !== undefined) {
      row("  ÷ Citus", ...(peer === undefined ? ["Citus can't do this."] : figures(own, peer)));
    }
  }
}

async function snapshot(site: Site): Promise<void> {
  heading(
    "Reads over 4 shards, no writes: one snapshot ÷ quorate.snapshot = local (aim: 1.1)",
    ...costColumns,
    "time by the clock, µs",
  );
  const side = await site.side(4);
  const sides = [side, { ...side, options: "-cquorate.snapshot=local" }];
  for (const [title, script] of Object.entries(reads).filter(([name]) => wanted(name))) {
    const args = ["-f", site.fileOf("read", script), "-M", "prepared"];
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
  const sides = (await sidesOf(site, [0, ...spans])).map((side) => ({
    ...side,
    options: "-cmax_parallel_workers_per_gather=0",
  }));
  for (const [at, side] of sides.entries()) {
    await psql(side, salesSql(rows, at === 0 ? [] : side.shards.map(({ open }) => open.file.cluster)));
  }
  for (const [title, text] of Object.entries(reports).filter(([name]) => wanted(name))) {
    const args = ["-f", site.fileOf("report", text)];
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

async function measure(test: Teardown): Promise<void> {
  await (given.citus !== undefined && checkCitus(given.citus));
  const needs = { one: [1], unsharded: [2], commit: [2], beside: [2], mix: [2], snapshot: [4] } as Readonly<
    Record<string, readonly number[]>
  >;
  const sizes = [...new Set([...spans, ...parts.flatMap((part) => needs[part] ?? [])])];
  const site = await Site.start(test, { nodes: given.nodes, mostShards: Math.max(...sizes), flush });
  await site.grow(sizes);
  for (const size of [0, ...sizes]) {
    const side = await site.side(size);
    await psql(side, accountsSql(size > 0));
    await site.keepOpen(side);
  }
  console.log(
    `nodes per shard: ${given.nodes}, flush: ${given.flush ?? "the disk's"}, rounds: ${rounds}, load average before: ${loadavg()[0]?.toFixed(1)}`,
  );
  const all = { one: oneShard, unsharded, commit, beside, tpcc, mix, snapshot, aggregate };
  for (const name of partNames.filter((each) => parts.includes(each))) {
    await all[name](site, test);
  }
}

await runBenchmark("shards", measure);
