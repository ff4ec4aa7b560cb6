/** Whether the shards know calls. During a rolling upgrade, some of them may not. */
import type { LoadedMap, ShardName } from "@quorate/sharding";

type AskShard = (shard: ShardName, sql: string) => Promise<readonly (readonly (string | null)[])[]>;

const mapsWithCalls = new WeakSet<LoadedMap>();

/** PEER(0.2): A shard of an earlier release can't serve. One that doesn't answer fails only the statements that need it. */
export async function allShardsServe(map: LoadedMap, askShard: AskShard): Promise<boolean> {
  if (mapsWithCalls.has(map)) {
    return true;
  }
  const sql = "SELECT pg_catalog.current_setting('quorate.calls', true)\n/* gateway */";
  const rows = await Promise.all(map.shards.map(({ name }) => askShard(name, sql).catch(() => [])));
  const answers = rows.map(([row]) => row?.[0]);
  void (answers.every((answer) => typeof answer === "string") && mapsWithCalls.add(map));
  return !answers.includes(null);
}
