/** A bank on real shards whose tables are published. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster, type ShardedClusterOptions } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import type { Test } from "tap";
import { accounts, Bank } from "../shards/lib/bank.ts";
import { openBooks } from "../shards/lib/books.ts";

export const patience = { timeoutMs: 240_000, intervalMs: 500 };

export async function startBank(
  t: Test,
  options: ShardedClusterOptions,
): Promise<{ cluster: ShardedCluster; bank: Bank }> {
  const cluster = await ShardedCluster.start(t, options);
  for (const name of cluster.names) {
    await cluster.query(name, "alter role app replication", "postgres");
  }
  await openBooks(cluster, accounts);
  await cluster.sql("create publication books for table accounts, entries");
  const bank = new Bank(cluster.url, new Random(49));
  t.teardown(() => bank.stop());
  await bank.progress();
  return { cluster, bank };
}

/** A slot that no follower has copied yet is lost with its leader. */
export async function untilSlotsAreCopied(
  cluster: ShardedCluster,
  name: string,
  count: number,
): Promise<void> {
  const shard = cluster.shard(name);
  const sql =
    "select from pg_replication_slots where slot_type = 'logical' and not temporary and slot_name !~ '^quorate_[0-9a-f]{12}_'";
  await shard.waitUntilWhole(patience.timeoutMs);
  for (const id of shard.ids) {
    const hasAll = () =>
      withClient(
        shard.superuser(id, "postgres"),
        async (client) => (await client.query(sql)).rowCount === count,
      );
    await poll(hasAll, { what: `${count} slots on ${id}`, ...patience });
  }
}

/** The limit is for a busy machine. */
export async function reshard(cluster: ShardedCluster, bank: Bank, ...words: string[]): Promise<void> {
  await cluster.run("reshard", ...words);
  await cluster.run("workflow", "switch", "--max-pause", "9s");
  await bank.progress();
  await cluster.run("workflow", "complete");
}
