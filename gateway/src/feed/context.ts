/** What change feeds need of the sharded session that reads or creates them. */
import type { Context } from "../shards/execution/context.ts";
import type { WalSenders } from "./wal-senders.ts";

export type FeedContext = Pick<
  Context,
  | "client"
  | "shardSessions"
  | "transactions"
  | "names"
  | "catalog"
  | "tally"
  | "pool"
  | "askShard"
  | "checkCancel"
> & { readonly walSenders: WalSenders };
