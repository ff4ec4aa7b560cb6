/** The parts of a sharded session, and a statement that it is to run. */

import type { ShardName } from "@quorate/sharding";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import type { Pool } from "../../backend/pool.ts";
import type { Tally } from "../../stats/tally.ts";
import type { Client } from "../connections/client.ts";
import type { ProbeLine } from "../connections/probe-line.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import type { ShardSessions } from "../connections/shard-sessions.ts";
import type { StatementMeter } from "../connections/statement-meter.ts";
import type { Catalog } from "../routing/catalog.ts";
import type { Names } from "../routing/names.ts";
import type { PolicyKeys } from "../routing/policies.ts";
import type { Parsed, Prepared, Texts } from "../routing/statements.ts";
import type { Transaction } from "../transactions/transaction.ts";
import type { Transactions } from "../transactions/transactions.ts";
import type { Missed } from "./by-id.ts";
import type { SessionFeeds } from "./feeds.ts";
import type { FetchedIds } from "./fetched-ids.ts";
import type { LastValues } from "./last-values.ts";
import type { SpreadPortal } from "./spread-portals.ts";

export type Context = {
  readonly client: Client;
  readonly shardSessions: ShardSessions;
  readonly transactions: Transactions;
  readonly names: Names;
  readonly catalog: Catalog;
  readonly texts: Texts;
  readonly tally: Tally;
  readonly meter: StatementMeter;
  readonly fetchedIds: FetchedIds;
  readonly lastValues: LastValues;
  readonly missed: Missed;
  readonly policyKeys: PolicyKeys;
  readonly feeds: SessionFeeds;
  /** The session's own, at home. */
  readonly pool: Pool;
  readonly prepared: Map<string, Prepared>;
  /** Cursors share their names with portals. */
  readonly portals: Map<string, Portal>;
  /** Outside of the session, with its role. Fails if the shard has no leader. */
  askShard(shard: ShardName, sql: string): Promise<readonly Row[]>;
  /** The way of probes and their verdicts to that shard. */
  probeLine(shard: ShardName): ProbeLine;
  /** The same way to the server that runs this shard session's request, which may be a follower. */
  lineTo(shardSession: ShardSession): ProbeLine;
  /** Where the client with this number has a statement running, if it is this worker's. */
  shardWorkingFor(processId: number): ShardName | undefined;
  /** Throws if the client has cancelled its request, or its session has ended. */
  checkCancel(): void;
  /** Before a commit: moves the tables that have lost their parents, see ddl/relocation.ts. */
  placeParentless(): Promise<void>;
};

/** What Bind has said, and the messages that follow it at once. */
export type Binding = {
  readonly prepared: Prepared;
  readonly name: string;
  readonly portal: string;
  /** What follows the names in Bind. */
  readonly values: Buffer;
  /** The client still awaits BindComplete. */
  readonly binds: boolean;
  readonly describes: boolean;
  /** Of Execute; undefined: none has come yet. */
  readonly limit: number | undefined;
};

export type Portal =
  /** On a shard. `transaction`: the one that it ends with; undefined: it is a cursor WITH HOLD. */
  | {
      readonly kind: "bound";
      readonly shardSession: ShardSession;
      /** It is open on other shards, too. */
      readonly spread?: SpreadPortal;
      readonly transaction: Transaction | undefined;
    }
  /** The gateway has the rest of its rows, the last one first. See unfetched-rows.ts. */
  | {
      readonly kind: "held";
      readonly description: Buffer;
      readonly transaction: Transaction;
      readonly rows: Buffer[];
      /** Its tag, without the count. */
      readonly verb: string;
    }
  /** No shard has heard of it: it concerns several, or the session. */
  | {
      readonly kind: "kept" | "done";
      readonly binding: Binding;
      readonly transaction: Transaction | undefined;
    };

export type Work = {
  readonly statement: Parsed;
  readonly text: string;
  /** Undefined: the simple protocol. */
  readonly binding: Binding | undefined;
  /** Nothing follows it in its request. */
  readonly last: boolean;
  /** It is one of several in a simple query, which PostgreSQL takes for a transaction block. */
  readonly amongOthers?: boolean;
  /** The binding is the gateway's: the client has sent EXECUTE as a simple query. */
  readonly wasSimple?: boolean;
  /** It is a part of the client's statement, see parts.ts. */
  readonly isPart?: boolean;
  /** The number of that statement, if its AFTER triggers and foreign keys wait until all parts have run. */
  readonly whole?: number;
};

/** What ends a statement's answer. Undefined: it was only bound. */
export type End = Buffer | undefined;

/** Unless it has ended with its transaction. */
export function portalOf(
  { portals, transactions }: Pick<Context, "transactions" | "portals">,
  name: string,
): Portal | undefined {
  const portal = portals.get(name);
  const lives = portal?.transaction === undefined || portal.transaction === transactions.current;
  return lives ? portal : undefined;
}

export type Handler = (context: Context, bytes: Buffer, request: FrontendMessage) => Promise<void>;
