/**
 * Chooses how `quorate restore` works. A local cluster is restored into a new directory. For machines the command
 * prints what to run on a new one.
 */
import type { RestoreRequest } from "../backups/restore.ts";
import { isLocal, type Shard } from "../deployment/deployment.ts";

export async function restoreShard(shard: Shard, word: string | undefined, request: RestoreRequest) {
  return isLocal(shard)
    ? (await import("./local/restore.ts")).restore(shard, word, request)
    : (await import("../backups/restore.ts")).restoreOnMachines(shard, word, request);
}

export async function restoreAllShards(home: Shard, word: string | undefined, request: RestoreRequest) {
  const { planRestoreOfShards, restoreShardsOnMachines } = await import("../shards/restore.ts");
  if (request.dryRun === true) {
    return planRestoreOfShards(home, word, request);
  }
  return isLocal(home)
    ? (await import("./local/restore-shards.ts")).restoreShards(home, word, request)
    : restoreShardsOnMachines(home, word, request);
}
