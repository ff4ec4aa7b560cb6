/** What routing needs of its session: the map, and the shards that the session and its transaction already use. */
import type { ShardSessions } from "../connections/shard-sessions.ts";
import type { Transactions } from "../transactions/transactions.ts";
import type { Catalog } from "./catalog.ts";

export type RoutingContext = {
  readonly catalog: Catalog;
  readonly shardSessions: ShardSessions;
  readonly transactions: Transactions;
};
