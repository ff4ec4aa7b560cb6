/** What a pool needs of its worker. */

import type { Secret } from "@quorate/wire/scram.ts";
import type { Facts } from "../facts/facts.ts";
import type { Link } from "../transport/transport.ts";
import type { Connection } from "./connection.ts";
import type { ImportHooks } from "./import-hooks.ts";
import type { Pool } from "./pool.ts";
import type { Queries } from "./queries.ts";
import type { ResultLimits } from "./result.ts";
import type { Statements } from "./statements.ts";
import type { Turns } from "./turns.ts";

export type PoolLimits = TimeLimits &
  ResultLimits & {
    readonly size: number;
    /** Of all for whom the same override counts, whose place in the configuration is `clientsOf`; -1: none does. */
    readonly clients: number;
    readonly clientsOf: number;
    /** Transactions at once, likewise; 0: no limit. */
    readonly running: number;
    readonly runningOf: string;
    readonly serverIdleMs: number;
    readonly serverLifetimeMs: number;
    readonly waitMs: number;
  };

export type PoolStart = {
  readonly host: PoolHost;
  readonly database: string;
  readonly user: string;
  readonly keys: Secret | undefined;
  readonly limits: PoolLimits;
  /** The follower that its connections go to; undefined: the present leader. */
  readonly node?: string | undefined;
  /** The oids of its role and its database, if they are known. */
  readonly identity?: string | undefined;
};

export type PoolHost = {
  /** See `WorkerOptions.tenant`. */
  readonly isTenant?: boolean;
  readonly servesShards?: boolean;
  readonly facts: Facts;
  readonly traces: boolean;
  ofGateway(): Pool;
  readonly statements: Statements;
  readonly queries: Queries;
  readonly turns: Turns;
  readonly imports: ImportHooks;
  /** How long a read may wait on a follower for what its session has seen. */
  readonly readWaitMs: number;
  /** Sessions of the port for reads that have chosen no level get current reads. */
  readonly isReadPortCurrent?: boolean;
  /** Connections to the present leader, by the process ids of their servers. */
  readonly processes: Map<number, Connection>;
  /** Of the gateway's own account. */
  ownPassword(): string | undefined;
  /** For a server that is a shard. */
  gatewayKey(): string | undefined;
  nowMs(): number;
  /** A server has sent ReadyForQuery. */
  serverAnswered(): void;
  connect(server: Connection): Link;
  disconnected(server: Connection): void;
  /** Room for one more connection to this node within the gateway's budget. */
  mayConnect(pool: Pool, node: string): boolean;
  /** What sessions begin with has been changed. */
  defaultsChanged(): void;
  /** A client waits, perhaps for a suspended cluster. */
  wake?(): void;
  nextServerId(): number;
  later(delayMs: number, action: () => void): void;
  /** Each server process is told for which client it works. */
  readonly logsClients?: boolean;
  log(level: "info" | "warn", text: string, fields: Record<string, unknown>): void;
};

/** 0: none. */
export type TimeLimits = {
  /** From a request's arrival to its last byte. */
  readonly requestMs: number;
  /** From a transaction's first request to its end. */
  readonly transactionMs: number;
  readonly idleInTransactionMs: number;
  readonly clientIdleMs: number;
};
