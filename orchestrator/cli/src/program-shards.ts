/** The verbs that change which shards there are, and their ranges. */
import type { Command } from "commander";
import { findWhole, type Target } from "./cluster/target.ts";
import { group, jsonOption, localVerb } from "./program-parts.ts";
import { addToAnswer, answerDone } from "./voice.ts";

export function addShards(program: Command): void {
  const shard = group(program, "shard", "preview: list, add or remove shards", "quorate shard list");
  localVerb(shard, "list", "list the shards and their ranges of keys", "quorate shard list --json")
    .addOption(jsonOption())
    .action(async (target: Target) => {
      const { listShards } = await import("./shards/layout.ts");
      await listShards(await findWhole(target));
    });
  localVerb(shard, "add", 'start another shard; "quorate reshard" gives it rows', "quorate shard add")
    .argument("[name]", "s and a number (default: an unfinished shard, or the next free name)")
    .addOption(jsonOption())
    .action(async (name: string | undefined, target: Target) => {
      const { addShard } = await import("./shards/grow.ts");
      addToAnswer({ shard: await addShard(await findWhole(target), name) });
      answerDone();
    });
  localVerb(shard, "remove", "stop a shard that has no range and no schema", "quorate shard remove s3")
    .argument("<name>", "the shard")
    .addOption(jsonOption())
    .action(async (name: string, target: Target) => {
      const { removeShard } = await import("./shards/grow.ts");
      await removeShard(await findWhole(target), name);
      answerDone();
    });
}
