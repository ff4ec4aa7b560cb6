/** The verbs that change which shards there are, and their ranges. */

import { type Command, InvalidArgumentError } from "commander";
import { group, jsonOption, localVerb, throttleOption, withAddress } from "./parts.ts";
import { run, runs } from "./run.ts";

const names = (text: string): string[] => text.split(",").map((name) => name.trim());

function rowCount(text: string): number {
  if (!/^\d{1,9}$/.test(text)) {
    throw new InvalidArgumentError("Use a whole number.");
  }
  return Number(text);
}

const acceptLimits = [
  "--accept-limits",
  "the first time: agree to the limits of shards, and ask nothing",
] as const;

/** About all shards, so it has no --shard. */
const wholeVerb: typeof localVerb = (...what) => withAddress(localVerb(...what));

export function addShards(program: Command, exit: (code: number) => void): void {
  addMembers(program, exit);
  addResharding(program);
}

function addResharding(program: Command): void {
  const reshard = group(
    program,
    "reshard",
    "give the shards other ranges of keys, while they are used",
    "quorate reshard balance --dry-run",
  );
  const change = (name: string, summary: string, example: string): Command =>
    wholeVerb(reshard, name, summary, `quorate reshard ${name} ${example}`)
      .option("--database <name>", "default: the cluster's first one")
      .option("--despite <function...>", "don't check these")
      .option("--dry-run", "only show the new ranges, and change nothing")
      .addOption(throttleOption())
      .option("--no-wait", "end when the workflow has started")
      .addOption(jsonOption());

  change("split", "divide a shard's range into equal parts", "s2 --into s2,s5")
    .argument("<shard>", "the shard")
    .requiredOption("--into <shards>", "one for each part; those that don't exist are added", names)
    .action(runs("reshard split", "from"));
  change("merge", "give the ranges of neighbours, or isolated keys, to one shard", "s2,s5 --into s2")
    .argument("<shards>", "separated by commas", names)
    .requiredOption("--into <shard>", "one of them, or a shard without a range")
    .action(runs("reshard merge", "from"));
  change("isolate", "give one key a shard of its own", "4711 --into s5")
    .argument("<key>", "its value")
    .requiredOption("--into <shard>", "a new shard, one with only such keys, or the one that it came from")
    .option("--key-type <type>", "if the tables have several, such as integer and text")
    .action(runs("reshard isolate", "key"));
  change("balance", "give all shards equal ranges", "--into s1,s2,s3,s4")
    .option("--into <shards>", "only these; those that don't exist are added", names)
    .action(runs("reshard balance"));
}

function addMembers(program: Command, exit: (code: number) => void): void {
  const shard = group(program, "shard", "plan, list, compare, add or remove shards", "quorate shard list");
  wholeVerb(
    shard,
    "plan",
    "read any PostgreSQL, and say whether and how to shard it",
    "quorate shard plan postgresql://admin@old.example.com/shop --json > plan.json",
  )
    .argument("[url]", "default: a database of this cluster")
    .option("--password-file <file>", '"-" is the input (default: in the URL, or $PGPASSWORD)')
    .option("--database <name>", "without a URL (default: the cluster's first one)")
    .option("--tenant-table <table>", "it lists the tenants (default: the likeliest one)")
    .option("--key <column>", "it names a row's tenant")
    .option("--sample <rows>", "read about so many of a table (default: 20000)", rowCount)
    .addOption(jsonOption())
    .hook("preAction", () => {
      process.title = "quorate shard plan"; // as in bin/quorate.js, which may be another process
    })
    .action(runs("shard plan", "url"));
  wholeVerb(
    shard,
    "list",
    "list the shards' ranges, sizes, load and heaviest keys",
    "quorate shard list --json",
  )
    .option(
      "--seconds <number>",
      "watch the load for so long; 0 shows only the ranges (default: 1)",
      rowCount,
    )
    .addOption(jsonOption())
    .action(runs("shard list"));
  wholeVerb(
    shard,
    "compare",
    "compare the copies of reference tables; exit code 1 if they differ",
    "quorate shard compare",
  )
    .option("--database <name>", "default: all sharded ones")
    .addOption(jsonOption())
    .action(async (options) => exit((await run("shard compare", options)).same ? 0 : 1));
  wholeVerb(
    shard,
    "add",
    "add a shard, also the first; on machines it prints their tokens",
    "quorate shard add",
  )
    .argument("[name]", "s and a number (default: an unfinished shard, or the next free name)")
    .option(...acceptLimits)
    .option("--dry-run", "only check it and show the steps, and change nothing")
    .addOption(jsonOption())
    .action(runs("shard add", "name"));
  wholeVerb(shard, "join", "with a shardsFile: make running shards members", "quorate shard join s3")
    .argument("[names...]", "default: all that the nodes' shardsFile lists")
    .addOption(jsonOption())
    .action(runs("shard join", "names"));
  wholeVerb(
    group(program, "database", "list and make databases", "quorate database list"),
    "shard",
    "make a sharded database of one that only home has; its tables stay single",
    "quorate database shard shop",
  )
    .argument("<name>", "the database")
    .option(...acceptLimits)
    .option("--dry-run", "only check it and show the steps, and change nothing")
    .addOption(jsonOption())
    .action(runs("database shard", "name"));
  wholeVerb(shard, "remove", "remove a shard that has no range and no schema", "quorate shard remove s3")
    .argument("<name>", "the shard")
    .addOption(jsonOption())
    .action(runs("shard remove", "name"));
}
