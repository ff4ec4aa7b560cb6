/**
 * Suites that others wrote, unchanged, on a direct connection and through the gateway: `npx node test-tools/drivers/judge.ts`.
 * Fails if a test ends differently for a reason that docs/gateway-differences.md doesn't give. With `--shards`, the
 * gateway is that of real shards, and the direct connection goes to one plain server.
 */
import { hash } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { Command, Option } from "commander";
import type { Given, Suite, Way } from "./suites/context.ts";
import { libpq } from "./suites/libpq.ts";
import { drizzle, knex, kysely, sequelize, typeorm } from "./suites/libraries.ts";
import { suiteOf } from "./suites/library.ts";
import { nodePostgres } from "./suites/node-postgres.ts";
import { readPart } from "./suites/parts.ts";
import { pgbench } from "./suites/pgbench.ts";
import { postgresjs } from "./suites/postgresjs.ts";
import { psycopg } from "./suites/psycopg.ts";
import { psycopg3 } from "./suites/psycopg3.ts";
import { asyncpg, pgjdbc, pgx, sqlalchemy } from "./suites/registries.ts";
import { core, isolation } from "./suites/regress.ts";
import * as batches from "./suites/shards/drivers.ts";
import { libraries } from "./suites/shards/libraries.ts";
import { peewee, peeweeSharded } from "./suites/shards/peewee.ts";
import { pgbench as shardedPgbench } from "./suites/shards/pgbench.ts";
import { stopShards, useShards } from "./suites/shards/target.ts";
import { tools } from "./suites/shards/tools.ts";
import {
  afterRepetition,
  compare,
  type Difference,
  passed,
  type Results,
  type TestResult,
  unexplained,
  type Verdict,
  withRefusals,
} from "./suites/verdict.ts";

const unsharded: Readonly<Record<string, Suite>> = {
  core,
  libpq,
  pgbench,
  psycopg,
  psycopg3,
  postgresjs,
  "node-postgres": suiteOf(nodePostgres),
  knex: suiteOf(knex),
  kysely: suiteOf(kysely),
  sequelize: suiteOf(sequelize),
  typeorm: suiteOf(typeorm),
  drizzle: suiteOf(drizzle),
  asyncpg: suiteOf(asyncpg),
  sqlalchemy: suiteOf(sqlalchemy),
  pgx,
  pgjdbc,
  isolation,
};

const sharded: Readonly<Record<string, Suite>> = {
  pgbench: shardedPgbench,
  tools,
  ...batches,
  ...libraries,
  peewee,
  "peewee-sharded": peeweeSharded,
};

type Said = { readonly name: string } & (
  | { readonly kind: "judged"; readonly verdict: Verdict; readonly seconds: number }
  | { readonly kind: "not-run"; readonly reason: string }
);

const command = new Command("judge:gateway")
  .description("other people's test suites, directly and through the gateway")
  .argument("[tests...]", "only these tests of the suite (of one suite)")
  .option("--suite <list>", `which suites: ${Object.keys(unsharded).join(",")} or all`, "core")
  .option("--shards <count>", `judge so many shards, with the suites ${Object.keys(sharded).join(",")}`)
  .option("--cluster <directory>", "the same, on shards that run there; each run leaves a database behind")
  .option("--variants <count>", "of a test in Python with parameters, run at most so many variants")
  .option(
    "--part <number/count>",
    "of the suite of a query builder or an ORM, only this random part, such as 3/20",
  )
  .option("--seed <text>", "divides a suite into its parts", "1")
  .option("--sources <directory>", "where checkouts lie, for suites that packages don't have")
  .option("--keep <directory>", "where suites that were made ready stay, to be used again")
  .option("--resume", "judge the results that are in the directory of --keep, and run only what is missing")
  .addOption(new Option("--transport <name>", "the gateway's").choices(["native", "net"]).default("native"))
  .option("--json", "print the verdicts as JSON")
  .option("--details", "print what differing tests said, also where the difference is known")
  .addHelpText("after", "\nExample: npx node test-tools/drivers/judge.ts --suite libpq,pgbench")
  .parse();
const given = command.opts<
  Given & { suite: string; transport: string; json?: boolean; details?: boolean; resume?: boolean }
>();

const onShards = (given.shards ?? given.cluster) !== undefined;
const suites = onShards ? sharded : unsharded;

/** Of tests that differ: many of them have time limits. Those on shards have none. */
const repetitions = onShards ? 0 : 3;

const runs = new Map<string, Results>();

/** With --keep, the results of each run of a suite or of a part stay in a file, whatever happens to the next run. */
async function runOneWay(name: string, suite: Suite, way: Way): Promise<Results> {
  const { number, count, seed } = readPart(given.part, given.seed);
  const run = [
    way === "direct" ? (suite.directRun ?? name) : name,
    ...(onShards ? [`${given.shards ?? "running"}-shards`] : []),
    ...(count > 1 ? [`${number}-of-${count}`, encodeURIComponent(seed)] : []),
    ...(given.variants === undefined ? [] : [`${Number(given.variants)}-variants`]),
    ...(command.args.length > 0 ? [hash("sha256", command.args.join("\n")).slice(0, 8)] : []),
    way,
  ].join("-");
  const file = given.keep === undefined ? undefined : path.join(given.keep, `${run}.json`);
  if (given.resume === true && file !== undefined && existsSync(file)) {
    return new Map(JSON.parse(await readFile(file, "utf8")) as [string, TestResult][]);
  }
  const results = runs.get(run) ?? (await suite.run(way, command.args));
  runs.set(run, results);
  if (file !== undefined) {
    await mkdir(path.dirname(file), { recursive: true });
    await writeFile(file, JSON.stringify([...results]));
  }
  return results;
}

async function judge(name: string, suite: Suite): Promise<Said> {
  const startedMs = Date.now();
  const reason = await suite.prepare?.(given);
  if (reason !== undefined) {
    return { name, kind: "not-run", reason };
  }
  const direct = await runOneWay(name, suite, "direct");
  const through = await runOneWay(name, suite, "through");
  let verdict = compare(name, direct, through, suite.known);
  if (suite.mayBeRefused === true) {
    verdict = withRefusals(verdict);
  }
  for (let count = 1; count <= repetitions && unexplained(verdict).length > 0; count++) {
    const names = unexplained(verdict).map(({ test }) => test);
    // If none of them can be run alone, the difference stays.
    const again = await suite.run("through", names).catch(() => new Map());
    verdict = afterRepetition(verdict, again, count);
  }
  return { name, kind: "judged", verdict, seconds: Math.round((Date.now() - startedMs) / 1000) };
}

function print(said: Said): void {
  const title = suites[said.name]?.title ?? said.name;
  if (said.kind === "not-run") {
    console.log(`${title}: not run: ${said.reason}`);
    return;
  }
  const { direct, through, differences } = said.verdict;
  console.log(`${title}, ${said.seconds} s`);
  console.log(
    `  directly             ${direct.ok} passed, ${direct.failed} failed, ${direct.skipped} skipped`,
  );
  console.log(
    `  through the gateway  ${through.ok} passed, ${through.failed} failed, ${through.skipped} skipped`,
  );
  const isCounted = ({ reason }: Difference) => given.details !== true && onShards && reason !== undefined;
  const kinds = Map.groupBy(differences.filter(isCounted), ({ reason }) => reason);
  for (const [reason, { length }] of [...kinds].sort(([, one], [, other]) => other.length - one.length)) {
    console.log(`  ${length} ${reason}`);
  }
  for (const { test, direct: one, through: other, reason, detail } of differences.filter(
    (each) => !isCounted(each),
  )) {
    console.log(
      `  ${reason === undefined ? "DIFFERS" : "differs"}  ${test}: ${one} directly, ${other} through it`,
    );
    if (reason !== undefined) {
      console.log(`           ${reason}`);
    }
    if (reason === undefined || given.details === true) {
      console.log(detail.replaceAll(/^/gm, "           "));
    }
  }
  for (const each of said.verdict.failedDirectly) {
    console.log(`  fails directly  ${each.slice(0, 300)}`);
  }
  console.log(`  ${differences.length} different, ${unexplained(said.verdict).length} of them unexplained`);
}

async function main(): Promise<number> {
  process.env["GATEWAY_TRANSPORT"] = given.transport;
  process.env["JUDGE_VARIANTS"] = given.variants ?? "0";
  readPart(given.part, given.seed);
  useShards(given);
  const names = given.suite === "all" ? Object.keys(suites) : given.suite.split(",");
  for (const name of names) {
    if (suites[name] === undefined) {
      throw new Error(`no suite "${name}"; there are ${Object.keys(suites).join(", ")}`);
    }
  }
  const all: Said[] = [];
  for (const name of names) {
    const said = await judge(name, suites[name] as Suite);
    all.push(said);
    if (given.json !== true) {
      print(said);
    }
  }
  if (given.json === true) {
    console.log(JSON.stringify(all, undefined, 2));
  }
  const judged = all.filter((said) => said.kind === "judged");
  // A suite that was asked for by its name must have run.
  const missing = given.suite === "all" ? judged.length === 0 : judged.length < names.length;
  return missing || judged.some(({ verdict }) => !passed(verdict)) ? 1 : 0;
}

process.exitCode = await main()
  .finally(stopShards)
  .catch((error: unknown) => {
    console.error(`judge:gateway: ${messageOf(error)}`);
    return 1;
  });
