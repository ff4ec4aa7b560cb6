/** What the parts of a worker share: its options, its configuration as it is now, its clock, and what it counts. */

import { existsSync } from "node:fs";
import type { SecureContext } from "node:tls";
import type { Logger } from "@quorate/common";
import type { BudgetOptions } from "../budget/connection-budget.ts";
import type { Config } from "../config/config.ts";
import type { Tls } from "../config/config-files.ts";
import type { Facts } from "../facts/facts.ts";
import type { Arrival } from "../logins/login.ts";
import type { Endpoint } from "../route/endpoint.ts";
import type { LeaderSource } from "../route/leader-source.ts";
import type { Answered } from "../stats/table.ts";
import { Tally } from "../stats/tally.ts";
import type { Tracing } from "../tracing/tracing.ts";
import type { ConnectOptions, Transport } from "../transport/transport.ts";

/** What a worker is given for each shard other than home. */
export type ShardOptions = Omit<BudgetOptions, "makeRoom"> & {
  readonly name: string;
  readonly leaders: LeaderSource;
};

export type WorkerOptions = BudgetOptions & {
  readonly shards: readonly ShardOptions[];
  /** In a fleet. True: the login is for a tenant. */
  readonly divert?: ((arrival: Arrival) => boolean) | undefined;
  /** The worker is a tenant's. Its servers are trusted with nothing that concerns others. */
  readonly tenant?: {
    readonly tally: Tally;
    /** A client needs another node than a known leader. */
    watchAll(): void;
    /** Whether the gateway has a place for one more of its server connections. */
    mayConnect(): boolean;
  };
  readonly config: Config;
  readonly workerId: number;
  /** How many processes have passed on their clients before this one. */
  readonly generation: number;
  readonly transport: Transport;
  readonly facts: Facts;
  readonly tracing?: Tracing;
  readonly leaders: LeaderSource;
  readonly log: Logger;
  readonly tls: () => Tls | undefined;
  /** What servers' certificates are checked by; undefined: no TLS towards servers. */
  readonly serverTls: () => SecureContext | undefined;
  /** Password of the gateway's own account, if the server asks for one. */
  readonly ownPassword: () => string | undefined;
  /** With which it searches the LDAP directory. */
  readonly bindPassword?: () => string | undefined;
  /** See mockSecretOf. */
  readonly mockSecret: Buffer;
  /** A cancel request for a client of another worker. */
  readonly forwardCancel: (key: Uint8Array, done: () => void) => void;
  /** Carries out a console's command in all workers, and in other processes if it counts there. */
  readonly everywhere: (words: readonly string[]) => Promise<Answered>;
};

export class Shared {
  readonly options: WorkerOptions;
  readonly tally: Tally;
  #config: Config;
  #draining = false;

  /** `tally`: home's, if this is for another shard. */
  constructor(options: WorkerOptions, tally = options.tenant?.tally ?? new Tally()) {
    this.tally = tally;
    this.options = options;
    this.#config = options.config;
  }

  get config(): Config {
    return this.#config;
  }

  reconfigure(config: Config): void {
    this.#config = config;
  }

  /** No new clients; those that are here may finish their transactions. */
  get draining(): boolean {
    return this.#draining;
  }

  drain(): void {
    this.#draining = true;
  }

  nowMs(): number {
    return this.options.transport.nowMs();
  }

  later(delayMs: number, action: () => void): void {
    setTimeout(() => this.options.transport.turn(action), delayMs).unref();
  }

  log(level: "info" | "warn", text: string, fields: Record<string, unknown>): void {
    this.options.transport.began();
    this.options.log[level](fields, text);
  }

  wayTo({ host, port, foreign }: Endpoint): ConnectOptions {
    const context = this.options.serverTls();
    const tls = foreign === undefined ? context && { context } : foreign.tls;
    const { localServer: local, pool } = this.#config;
    const timeoutMs = pool.connectTimeoutMs;
    const isLocal = foreign === undefined && local?.host === host && local.port === port;
    // `localServer` only offers a shorter way. Without its socket, the server is reached as any other.
    if (isLocal && existsSync(`${local.socketDirectory}/.s.PGSQL.${port}`)) {
      return { host: local.socketDirectory, port, timeoutMs };
    }
    return { host, port, timeoutMs, ...(tls && { tls }) };
  }
}
