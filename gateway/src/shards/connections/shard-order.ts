/** The order in which the gateway visits shards. */
import type { LoadedMap, ShardName } from "@quorate/sharding";

/** Home, then the others as the map lists them. Without `wanted`: all. */
export function inOrder({ home, shards }: LoadedMap, wanted?: readonly ShardName[]): ShardName[] {
  return [...new Set([home, ...shards.map(({ name }) => name)])].filter(
    (name) => wanted?.includes(name) ?? true,
  );
}
