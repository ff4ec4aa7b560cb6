/** The commands that change which shards there are, and their ranges. */

import { type Command, InvalidArgumentError, Option } from "commander";
import { addGrowth } from "./growth.ts";
import {
  commandGroup,
  jsonOption,
  localCommand,
  throttleOption,
  withAddressOptions,
  withSkipCheck,
} from "./options.ts";
import { actionFor, run } from "./run.ts";

const names = (text: string): string[] => text.split(",").map((name) => name.trim());

function rowCount(text: string): number {
  if (!/^\d{1,9}$/.test(text)) {
    throw new InvalidArgumentError("Use a whole number.");
  }
  return Number(text);
}

const acceptLimits = [
  "--accept-limits",
  "accept the limits of a sharded cluster without asking for confirmation (needed only the first time)",
] as const;

/** About all shards, so it has no --shard. */
const allShardsCommand: typeof localCommand = (...what) => withAddressOptions(localCommand(...what));

export function addShards(program: Command, exit: (code: number) => void): void {
  addMembers(program, exit);
  addResharding(program);
}

function addResharding(program: Command): void {
  const reshard = commandGroup(
    program,
    "reshard",
    "change which keys each shard holds, while the shards stay in use",
    "quorate reshard split s2 --into s2,s5 --by size --dry-run",
  );
  const change = (name: string, summary: string, example: string): Command =>
    withSkipCheck(allShardsCommand(reshard, name, summary, `quorate reshard ${name} ${example}`))
      .option("--database <name>", "the database (default: the cluster's first database)")
      .option("--dry-run", "show the new key ranges, and change nothing")
      .addOption(throttleOption())
      .option("--no-wait", "return as soon as the workflow has started, instead of showing its progress")
      .addOption(jsonOption());

  addGrowth(reshard);
  change(
    "split",
    "split a shard's key range into parts of equal width, size or load",
    "s2 --into s2,s5 --by size",
  )
    .argument("<shard>", "the name of the shard")
    .requiredOption(
      "--into <shards>",
      "one shard for each part, separated by commas; shards that don't exist are added",
      names,
    )
    .addOption(
      new Option(
        "--by <measure>",
        "what the parts get equal shares of: the range of hashes, or the measured size or load (default: range)",
      ).choices(["range", "size", "load"]),
    )
    .action(actionFor("reshard split", "from"));
  change("merge", "merge adjacent key ranges, or isolated keys, onto one shard", "s2,s5 --into s2")
    .argument("<shards>", "the shards to merge, separated by commas", names)
    .requiredOption("--into <shard>", "the target: one of the merged shards, or a shard without a key range")
    .action(actionFor("reshard merge", "from"));
  change("isolate", "move the rows of one key to a dedicated shard", "4711 --into s5")
    .argument("<key>", "the value of the shard key")
    .requiredOption(
      "--into <shard>",
      "the target: a new shard, a shard that has only isolated keys, or the key's original shard",
    )
    .option(
      "--key-type <type>",
      "the type of the key, if the sharded tables use several types, such as integer and text",
    )
    .action(actionFor("reshard isolate", "key"));
  change("balance", "give all shards key ranges of equal size", "--into s1,s2,s3,s4")
    .option(
      "--into <shards>",
      "use only these shards, separated by commas; shards that don't exist are added",
      names,
    )
    .action(actionFor("reshard balance"));
}

function addReplay(shard: Command, exit: (code: number) => void): void {
  allShardsCommand(
    shard,
    "replay",
    "replay a workload on temporary copies with and without shards, and exit with code 1 if they answer differently",
    "quorate shard replay postgres.log --plan plan.json",
  )
    .argument("<workload>", "a log that PostgreSQL has written with log_statement = all, or a file of SQL")
    .requiredOption(
      "--plan <file>",
      'shard the copy by this plan, which "quorate shard plan --json" has written',
    )
    .option("--database <name>", "the database (default: that of the plan, or the cluster's first database)")
    .option(
      "--role <name>",
      "run all statements as this role (default: the role that the log names, or the application's role)",
    )
    .option(
      "--to-time <time>",
      "restore the copies from the backups to this time, at which the recording began (default: the present)",
    )
    .addOption(jsonOption())
    .action(async (workload: string, options) =>
      exit((await run("shard replay", { ...options, workload })).passed ? 0 : 1),
    );
}

function addMembers(program: Command, exit: (code: number) => void): void {
  const shard = commandGroup(
    program,
    "shard",
    "plan, try out, list, compare, add or remove shards",
    "quorate shard list",
  );
  allShardsCommand(
    shard,
    "plan",
    "analyze any PostgreSQL database, and advise whether and how to shard it",
    "quorate shard plan postgresql://admin@old.example.com/shop --json > plan.json",
  )
    .argument("[url]", "the connection string of the database (default: a database of this cluster)")
    .option(
      "--password-file <file>",
      "a file with the password, or - for standard input (default: from the URL, or $PGPASSWORD)",
    )
    .option(
      "--database <name>",
      "the database of this cluster, if you give no URL (default: the cluster's first database)",
    )
    .option("--tenant-table <table>", "the table that lists the tenants (default: the most likely one)")
    .option("--key <column>", "the column that identifies the tenant of a row")
    .option(
      "--sample <rows>",
      "the approximate number of rows to sample from each table (default: 20000)",
      rowCount,
    )
    .addOption(jsonOption())
    .hook("preAction", () => {
      process.title = "quorate shard plan"; // as in bin/quorate.js, which may be another process
    })
    .action(actionFor("shard plan", "url"));
  addReplay(shard, exit);
  allShardsCommand(
    shard,
    "list",
    "list each shard's key range, size, load and busiest keys",
    "quorate shard list --json",
  )
    .option(
      "--seconds <number>",
      "how long to measure the load, or 0 to show only the key ranges (default: 1)",
      rowCount,
    )
    .addOption(jsonOption())
    .action(actionFor("shard list"));
  allShardsCommand(
    shard,
    "compare",
    "compare the shards' copies of reference tables, and exit with code 1 if they differ",
    "quorate shard compare",
  )
    .option("--database <name>", "the database (default: all sharded databases)")
    .addOption(jsonOption())
    .action(async (options) => exit((await run("shard compare", options)).same ? 0 : 1));
  allShardsCommand(
    shard,
    "add",
    "add a shard, also to a cluster that has none yet; on machines, print the join tokens for its nodes",
    "quorate shard add",
  )
    .argument(
      "[name]",
      "the name of the shard, such as s3 (default: a shard that was not completely added, or the next unused name)",
    )
    .option(...acceptLimits)
    .option("--dry-run", "run the checks, show the steps, and change nothing")
    .addOption(jsonOption())
    .action(actionFor("shard add", "name"));
  allShardsCommand(
    shard,
    "join",
    "add running shards that the nodes' shardsFile lists to the cluster",
    "quorate shard join s3",
  )
    .argument("[names...]", "the shards to add (default: all that the shardsFile lists)")
    .addOption(jsonOption())
    .action(actionFor("shard join", "names"));
  allShardsCommand(
    commandGroup(program, "database", "list, create and shard databases", "quorate database list"),
    "shard",
    "turn a database that exists only on the home shard into a sharded one; its tables stay there until you move them",
    "quorate database shard shop",
  )
    .argument("<name>", "the name of the database")
    .option(...acceptLimits)
    .option("--dry-run", "run the checks, show the steps, and change nothing")
    .addOption(jsonOption())
    .action(actionFor("database shard", "name"));
  allShardsCommand(
    shard,
    "remove",
    "remove a shard that holds no key range and no schema",
    "quorate shard remove s3",
  )
    .argument("<name>", "the name of the shard")
    .addOption(jsonOption())
    .action(actionFor("shard remove", "name"));
}
