/** What the console and the metrics need of a worker. */
import type { Pools } from "../cluster/pools.ts";
import type { WorkerOptions } from "../cluster/shared.ts";
import type { Config } from "../config/config.ts";
import type { Cluster, Shards } from "../shards/shards.ts";

/** Its own pools and clients are those of the home shard. */
export type AdminHost = Cluster & {
  readonly options: WorkerOptions;
  readonly config: Config;
  /** Undefined if the worker serves no sharded databases. */
  readonly shards: Shards | undefined;
  readonly allPools: readonly Pools[];
  nowMs(): number;
};
