/** What transactions need of their session. They know nothing of statements, plans or portals. */
import type { LoadedMap, ShardName } from "@quorate/sharding";
import type { Pool } from "../../backend/pool.ts";
import type { Tally } from "../../stats/tally.ts";
import type { Client } from "../connections/client.ts";
import type { Row } from "../connections/shard-session.ts";
import type { ShardSessions } from "../connections/shard-sessions.ts";
import type { Transaction } from "./transaction.ts";
import type { Transactions } from "./transactions.ts";

export type TransactionContext = {
  readonly client: Client;
  readonly shardSessions: ShardSessions;
  readonly transactions: Transactions;
  readonly names: {
    readonly map: LoadedMap;
    /** The shard that the client has chosen with SET quorate.shard. */
    readonly aim: ShardName | undefined;
    changed(transaction: Transaction, what: "defines"): void;
    committed(transaction: Transaction): void;
  };
  /** A commit that has changed definitions reads the map again. */
  readonly catalog: { refresh(pool: Pool): Promise<void> };
  readonly tally: Tally;
  /** The session's own pool on the home shard. */
  readonly pool: Pool;
  /** Before a commit: moves the tables that have lost their parents, see ddl/relocation.ts. */
  placeParentless(): Promise<void>;
  /** Runs a query outside of the session, with its role. It fails if the shard has no leader. */
  askShard(shard: ShardName, sql: string): Promise<readonly Row[]>;
};
