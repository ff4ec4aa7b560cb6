/**
 * Finds the shards of the parents that new rows follow. The answer only chooses where a row is sent: that shard checks the
 * map and the foreign key. So a shard that the transaction hasn't used is asked outside of it, and doesn't join it.
 */
import {
  hashOfText,
  type KeyHash,
  parentsSql,
  parentType,
  rowHashOf,
  type ShardedTable,
  type ShardName,
  textsSql,
} from "@quorate/sharding";
import type { RangeVar } from "libpg-query";
import { likeliestShard } from "../routing/likeliest.ts";
import type { Context } from "./context.ts";

const maxValuesAtOnce = 10_000;

/** `name`: as the statement has it. `arraySql` gives the texts of some values, which are else texts already. */
export type Sought = {
  readonly table: ShardedTable;
  readonly name: RangeVar;
  readonly values: readonly string[];
  readonly arraySql?: (values: readonly string[]) => string;
};

/** Gives each value whose parent was found a hash that belongs to its shard. */
export async function findParents(
  context: Pick<Context, "shardSessions" | "transactions" | "catalog" | "checkCancel">,
  { table, name, values, arraySql = textsSql }: Sought,
  hashes: Map<string, KeyHash>,
): Promise<void> {
  const { transactions, catalog } = context;
  const { group, ids, follows = "" } = table;
  const [first] = values;
  if (first === undefined || group.ranges.length === 1) {
    return;
  }
  const row = rowHashOf(ids?.get(follows) ?? "", hashOfText(parentType(table), first) ?? 0);
  const likeliest = likeliestShard(context, group, row, undefined);
  const turnOf = (shard: ShardName): number =>
    shard === likeliest ? 0 : transactions.current?.memberAt(shard) === undefined ? 2 : 1;
  let left = values;
  const oneEach = new Map(group.ranges.map((range) => [range.shard, range]));
  const turns = [...oneEach.values()].toSorted((one, other) => turnOf(one.shard) - turnOf(other.shard));
  // A parent whose key changes meanwhile may move to a shard that has been asked already.
  for (const { shard, low } of [...turns, ...turns.slice(0, -1)]) {
    for (let from = 0; from < left.length; from += maxValuesAtOnce) {
      context.checkCancel();
      const some = left.slice(from, from + maxValuesAtOnce);
      const [[found] = []] = await (await transactions.visit(shard)).ask(parentsSql(name, arraySql(some)));
      for (const value of some.filter((_, at) => found?.[at] === "1")) {
        hashes.set(value, low);
      }
    }
    if (left[0] === first && hashes.has(first)) {
      catalog.rowShards.set(row, shard);
    }
    left = left.filter((value) => !hashes.has(value));
  }
}
