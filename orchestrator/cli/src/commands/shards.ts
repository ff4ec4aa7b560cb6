/** The verbs that change which shards there are, and their ranges. */

import { findWhole, type Target } from "@quorate/control/deployment/target.ts";
import { addToAnswer, answerDone } from "@quorate/control/report.ts";
import type { StartOptions } from "@quorate/control/workflows/records.ts";
import type { Reshard } from "@quorate/sharding/ranges.ts";
import type { Command } from "commander";
import { group, jsonOption, localVerb, throttleOption, withAddress } from "./parts.ts";

const names = (text: string): string[] => text.split(",").map((name) => name.trim());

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
    "preview: give the shards other ranges of keys, while they are used",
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
  const start = async (wish: Reshard, options: Target & StartOptions): Promise<void> =>
    (await import("@quorate/control/shards/reshard.ts")).reshard(await findWhole(options), wish, options);

  change("split", "divide a shard's range into equal parts", "s2 --into s2,s5")
    .argument("<shard>", "the shard")
    .requiredOption("--into <shards>", "one for each part; those that don't exist are added", names)
    .action((shard: string, options) => start({ action: "split", shard, into: options.into }, options));
  change("merge", "give the ranges of neighbours to one shard", "s2,s5 --into s2")
    .argument("<shards>", "separated by commas", names)
    .requiredOption("--into <shard>", "one of them, or a shard without a range")
    .action((shards: string[], options) => start({ action: "merge", shards, into: options.into }, options));
  change("balance", "give all shards equal ranges", "--into s1,s2,s3,s4")
    .option("--into <shards>", "only these; those that don't exist are added", names)
    .action((options) => start({ action: "balance", into: options.into }, options));
}

function addMembers(program: Command, exit: (code: number) => void): void {
  const shard = group(program, "shard", "preview: list, compare, add or remove shards", "quorate shard list");
  wholeVerb(shard, "list", "list the shards and their ranges of keys", "quorate shard list --json")
    .addOption(jsonOption())
    .action(async (target: Target) => {
      const { listShards } = await import("@quorate/control/shards/layout.ts");
      await listShards(await findWhole(target));
    });
  wholeVerb(
    shard,
    "compare",
    "compare the copies of reference tables; exit code 1 if they differ",
    "quorate shard compare",
  )
    .option("--database <name>", "default: all sharded ones")
    .addOption(jsonOption())
    .action(async (target: Target & { database?: string }) => {
      const { compareShards } = await import("@quorate/control/shards/compare.ts");
      exit(await compareShards(await findWhole(target), target.database));
    });
  wholeVerb(shard, "add", 'start another shard; "quorate reshard" gives it rows', "quorate shard add")
    .argument("[name]", "s and a number (default: an unfinished shard, or the next free name)")
    .addOption(jsonOption())
    .action(async (name: string | undefined, target: Target) => {
      const { addShard } = await import("@quorate/control/shards/grow.ts");
      addToAnswer({ shard: await addShard(await findWhole(target), name) });
      answerDone();
    });
  wholeVerb(shard, "join", "on machines: make running shards members", "quorate shard join s3")
    .argument("[names...]", "default: all that the nodes' shardsFile lists")
    .addOption(jsonOption())
    .action(async (wanted: string[], target: Target) => {
      const { joinListed } = await import("@quorate/control/shards/join.ts");
      addToAnswer({ shards: await joinListed(await findWhole(target), wanted) });
      answerDone();
    });
  wholeVerb(
    group(program, "database", "list and make databases", "quorate database list"),
    "shard",
    "preview: make a sharded database of one that only home has; its tables stay single",
    "quorate database shard shop",
  )
    .argument("<name>", "the database")
    .addOption(jsonOption())
    .action(async (name: string, target: Target) => {
      const { shardDatabase } = await import("@quorate/control/shards/spread.ts");
      await shardDatabase(await findWhole(target), name);
      answerDone();
    });
  wholeVerb(shard, "remove", "remove a shard that has no range and no schema", "quorate shard remove s3")
    .argument("<name>", "the shard")
    .addOption(jsonOption())
    .action(async (name: string, target: Target) => {
      const { removeShard } = await import("@quorate/control/shards/grow.ts");
      await removeShard(await findWhole(target), name);
      answerDone();
    });
}
