/** All pools of a worker, and what they need of it. */

import { gatewayKey } from "@quorate/config/gateway-key.ts";
import { meetingDatabase } from "@quorate/proto/tables/import-route.ts";
import type { Secret } from "@quorate/wire/scram.ts";
import type { Connection } from "../backend/connection.ts";
import { limitsFor } from "../backend/limits-for.ts";
import { Pauses } from "../backend/pauses.ts";
import { Pool } from "../backend/pool.ts";
import type { PoolHost, PoolStart } from "../backend/pool-host.ts";
import { Queries } from "../backend/queries.ts";
import { Statements } from "../backend/statements.ts";
import { Turns } from "../backend/turns.ts";
import { ConnectionBudget } from "../budget/connection-budget.ts";
import { type Config, servesShards } from "../config/config.ts";
import type { Facts } from "../facts/facts.ts";
import { Imports } from "../imports/imports.ts";
import { OldCluster } from "../imports/old-cluster.ts";
import { chooseFollower } from "../route/choose-follower.ts";
import { anyNode, type View } from "../route/leader-source.ts";
import type { Branch } from "../session/branch.ts";
import { numberBits } from "../session/process-ids.ts";
import type { Link } from "../transport/transport.ts";
import type { Clients } from "./clients.ts";
import type { Orders } from "./orders.ts";
import type { Shared } from "./shared.ts";

const tenantStatementBytes = 2 * 1024 * 1024;

/** Names of the gateway's own pools begin with this. No client's does: a user has a name. */
const ownPrefix = "\0\0";
const isOwn = (name: string): boolean => name.startsWith(ownPrefix);
/** An own pool that leads to the serving side of an import. The import's database follows. */
const servingPrefix = `${ownPrefix}\0\0`;

/** The database whose import, if there is one, says where the pool leads. */
function guideOf(name: string, { account }: Pool, imports: Imports): string | undefined {
  if (name.startsWith(servingPrefix)) {
    return name.slice(servingPrefix.length);
  }
  return isOwn(name) ? undefined : imports.guideOf(account.database);
}

export class Pools implements PoolHost {
  readonly facts: Facts;
  readonly statements: Statements;
  readonly isTenant: boolean;
  readonly queries: Queries;
  readonly turns = new Turns();
  readonly processes = new Map<number, Connection>();
  readonly room: ConnectionBudget;
  readonly imports: Imports;
  readonly #shared: Shared;
  readonly #all = new Map<string, Pool>();
  readonly pauses = new Pauses();
  #nextServer: number;
  readonly #home: Pools | undefined;
  readonly #ownPasswords = new WeakMap<Pool, string | undefined>();

  /** These and the other shards' pools. Home has no name. */
  readonly #family: Map<Pools, { readonly shard: string | undefined; readonly clients: () => Clients }>;

  /** `home`: its pools, if these are for another `shard`. */
  constructor(shared: Shared, clients: () => Clients, home?: Pools, shard?: string) {
    const { options } = shared;
    this.#shared = shared;
    this.#home = home;
    this.#family = (home === undefined ? new Map() : home.#family).set(this, { shard, clients });
    this.queries = home?.queries ?? new Queries(() => this.#executing());
    this.isTenant = options.tenant !== undefined;
    this.statements = new Statements(this.isTenant ? tenantStatementBytes : undefined);
    this.facts = options.facts;
    this.room = new ConnectionBudget(
      options,
      this.#all,
      () => clients().tunnels.size,
      () => this.nowMs(),
    );
    this.imports =
      home?.imports ??
      new Imports({
        isUpgrade: shared.config.upgrade !== undefined,
        view: ({ host }) => (host as Pools).#shared.options.leaders.view,
        shardOf: ({ host }) => this.#family.get(host as Pools)?.shard,
        pools: (database) =>
          [...this.#family.keys()].flatMap((pools) =>
            [...pools.#all].flatMap(([name, pool]) =>
              guideOf(name, pool, this.imports) === database ? [pool] : [],
            ),
          ),
        oldCluster: (sidecars, changed) => new OldCluster(shared, sidecars, changed),
        sessions: () => [...this.#family.values()].flatMap((each) => [...each.clients().values()]),
        watchPool: (database) => this.#own(`${ownPrefix}\0${database}`, meetingDatabase, undefined),
      });
    this.#nextServer = (options.workerId << numberBits) + 1;
  }

  /** The fingerprints of what the servers of all shards execute now. */
  *#executing(): Iterable<number> {
    for (const pools of this.#family.keys()) {
      for (const { servers } of pools.values()) {
        for (const { ledger } of servers) {
          yield ledger.executing;
        }
      }
    }
  }

  get(name: string): Pool | undefined {
    return this.#all.get(name);
  }

  values(): IterableIterator<Pool> {
    return this.#all.values();
  }

  /**
   * `node`: the follower that it is for; without it, the present leader. `identity`: the role and database that it
   * belongs to, if known.
   */
  of(database: string, user: string, keys: Secret | undefined, node?: string, identity?: string): Pool {
    const name = node === undefined ? `${database}\0${user}` : `${database}\0${user}\0${node}`;
    return this.#named(name, { database, user, keys, node, identity });
  }

  #named(name: string, { database, user, keys, node, identity }: Omit<PoolStart, "host" | "limits">): Pool {
    let pool = this.#all.get(name);
    if (pool !== undefined && !pool.belongsTo(identity)) {
      // It is kept among the others until its last transaction has ended.
      pool.end();
      this.#all.set(`${name}\0\0${this.#nextServer++}`, pool);
      pool = undefined;
    }
    if (pool === undefined) {
      const limits = limitsFor(this.#shared.config, database, user);
      pool = new Pool({ host: this, database, user, keys, limits, node, identity });
      this.#all.set(name, pool);
      if (!isOwn(name) && this.pauses.has(database)) {
        pool.pause();
      }
      this.#lead(name, pool, this.#shared.options.leaders.view);
    } else if (keys !== undefined) {
      pool.account.useKeys(keys);
    }
    return pool;
  }

  /** The one that logins are looked up through. It is nobody else's, and isn't paused: RESUME needs a login. */
  ofGateway(node?: string): Pool {
    return this.#own(ownPrefix + (node ?? ""), this.#shared.config.authentication.database, node);
  }

  /** The same in a major upgrade, in the cluster that serves this database. */
  ofGatewayBeside(database: string): Pool {
    this.imports.expect(database, this.nowMs());
    return this.#own(servingPrefix + database, this.#shared.config.authentication.database, undefined);
  }

  #own(name: string, database: string, node: string | undefined): Pool {
    const { user } = this.#shared.config.authentication;
    const pool = this.#named(name, { database, user, keys: undefined, node });
    const password = this.#shared.options.ownPassword();
    if (
      password !== undefined &&
      (pool.account.keys === undefined || password !== this.#ownPasswords.get(pool))
    ) {
      pool.account.useKeys({ password });
    }
    this.#ownPasswords.set(pool, password);
    return pool;
  }

  /** The pool of the follower that should answer a read, if there is one. */
  reader({ session, pool: home, seenLsn, lastReader }: Branch): Pool | undefined {
    const { database, user, keys, identity } = home.account;
    if (home.gate.over || this.imports.get(database)?.isHere === false) {
      return undefined;
    }
    const { config, options, tally } = this.#shared;
    options.tenant?.watchAll();
    const { home: nearest } = config;
    const { leader, followers } = options.leaders.view;
    if (options.leaders.view.suspended === true) {
      return undefined;
    }
    // The leader is the nearest server then, but the read port promises a follower.
    if (nearest !== undefined && leader?.node === nearest && !session.readOnly) {
      return undefined;
    }
    const follower = chooseFollower(
      followers,
      {
        zone: config.zone,
        home: nearest,
        lsn: session.settings.level.kind === "session" ? seenLsn : 0n,
        mostLagBytes: config.reads.mostLagBytes,
        last: lastReader,
      },
      ({ node }) => {
        const pool = this.#all.get(`${database}\0${user}\0${node}`);
        return pool === undefined ? 0 : pool.servers.size - pool.idle.length + pool.waitingCount;
      },
    );
    if (follower === undefined) {
      return undefined;
    }
    tally.followerChosen();
    const pool = this.of(database, user, keys, follower.node, identity);
    pool.target.noteApplied(follower.appliedLsn);
    return pool;
  }

  follow(view: View): void {
    for (const [name, pool] of this.#all) {
      this.#lead(name, pool, view);
    }
    this.#drain(view);
  }

  /** The leader takes a connection that stays for a session with state, and doesn't suspend the cluster then. */
  #drain({ suspended }: View): void {
    for (const pool of suspended === true ? this.#all.values() : []) {
      for (const { holder } of [...pool.servers]) {
        holder?.yieldServer();
      }
      pool.reconnect();
    }
  }

  wake(): void {
    const { leaders, wantMore, transport, tenant } = this.#shared.options;
    if (leaders.view.leader === undefined || leaders.view.holding) {
      tenant?.watchAll();
    }
    if (leaders.view.suspended === true) {
      transport.began();
      wantMore(anyNode);
    }
  }

  #lead(name: string, pool: Pool, view: View): void {
    const guide = guideOf(name, pool, this.imports);
    const imported = guide === undefined ? undefined : this.imports.get(guide);
    if (imported === undefined) {
      pool.follow(view);
    } else {
      imported.lead(pool);
    }
  }

  reconfigure(config: Config): void {
    for (const pool of this.#all.values()) {
      pool.limit(limitsFor(config, pool.account.database, pool.account.user));
    }
    this.turns.reconfigure(config);
    this.#shared.options.counters.clearQuotas();
    for (const pool of this.#all.values()) {
      this.countClients(pool);
    }
  }

  /** PAUSE and RESUME on the console; without a database, for all. */
  pause(paused: boolean, database: string | undefined): void {
    this.pauses.set(paused, database);
    for (const [name, pool] of this.#all) {
      if (database !== undefined && pool.account.database !== database) {
        continue;
      }
      if (!paused) {
        pool.resume();
      } else if (isOwn(name)) {
        pool.reconnect(); // until the next login
      } else {
        pool.pause();
      }
    }
  }

  get orders(): Orders {
    const bans = this.queries.bans
      .values()
      .map((ban) => ({ ...ban, text: this.queries.get(ban.fingerprint)?.text || (ban.text ?? "") }));
    return { paused: this.pauses.state, bans };
  }

  /** As another worker or process has them. */
  obey({ paused, bans }: Orders): void {
    this.queries.bans.restore(bans);
    this.pauses.restore(paused);
    for (const [name, pool] of this.#all) {
      if (!isOwn(name) && this.pauses.has(pool.account.database)) {
        pool.pause();
      } else {
        pool.resume();
      }
    }
  }

  /** How many connections PAUSE still waits for. */
  leftOfPaused(database: string | undefined): number {
    let left = 0;
    for (const [name, { account, servers, admittedCount }] of this.#all) {
      if (!isOwn(name) && (database === undefined || account.database === database)) {
        left += servers.size + admittedCount;
      }
    }
    return left;
  }

  /** Somebody has come, or gone: tells all workers how many there are for whom the same override counts. */
  countClients({ limits: { clientsOf } }: Pool): void {
    if (clientsOf < 0) {
      return;
    }
    let count = 0;
    for (const { limits, account } of this.#all.values()) {
      count += limits.clientsOf === clientsOf ? account.clients : 0;
    }
    this.#shared.options.counters.set(clientsOf, count);
  }

  sweep(): void {
    this.turns.sweep(this.nowMs());
    for (const [name, pool] of this.#all) {
      pool.sweep(!isOwn(name) && this.#isLonely(pool));
      if (pool.forsaken) {
        this.#all.delete(name);
      }
    }
    this.#drain(this.#shared.options.leaders.view);
    if (this.#home === undefined) {
      this.imports.sweep(this.nowMs());
    }
    this.room.sweep();
  }

  /** It has no clients, and isn't the one that logins are looked up through. */
  #isLonely({ account: { database, user } }: Pool): boolean {
    const own = this.#shared.config.authentication;
    if (database === own.database && user === own.user) {
      return false;
    }
    return (this.#all.get(`${database}\0${user}`)?.account.clients ?? 0) === 0;
  }

  /** Clients go elsewhere, where they need these connections: no more are kept than clients are left. */
  shrink(): void {
    for (const pool of this.#all.values()) {
      const { database, user } = pool.account;
      const clients = this.#all.get(`${database}\0${user}`)?.account.clients ?? 0;
      while (pool.servers.size > clients && pool.giveUpIdle()) {
        // one less
      }
    }
  }

  close(reason: string): void {
    if (this.#home === undefined) {
      this.imports.close();
    } else {
      this.#family.delete(this);
    }
    for (const pool of this.#all.values()) {
      pool.close(reason);
    }
  }

  // --- for each of them

  get readWaitMs(): number {
    return this.#shared.config.reads.waitMs;
  }

  ownPassword(): string | undefined {
    return this.#shared.options.ownPassword();
  }

  get isReadPortCurrent(): boolean {
    return this.#shared.config.reads.portLevel === "current";
  }

  get servesShards(): boolean {
    return servesShards(this.#shared.config);
  }

  gatewayKey(): string | undefined {
    const { config, options } = this.#shared;
    const password = servesShards(config) ? options.ownPassword() : undefined;
    return password === undefined ? undefined : gatewayKey(password);
  }

  get traces(): boolean {
    return this.#shared.options.tracing?.tracer !== undefined;
  }

  serverAnswered(): void {
    this.#shared.tally.serverAnswered();
  }

  nowMs(): number {
    return this.#shared.nowMs();
  }

  later(delayMs: number, action: () => void): void {
    this.#shared.later(delayMs, action);
  }

  log(level: "info" | "warn", text: string, fields: Record<string, unknown>): void {
    this.#shared.log(level, text, fields);
  }

  get logsClients(): boolean {
    return this.#shared.config.logClients === true;
  }

  nextServerId(): number {
    return this.#home?.nextServerId() ?? this.#nextServer++;
  }

  mayConnect(wanting: Pool, node: string): boolean {
    this.#shared.options.transport.began(); // it may ask for a lease
    if (this.#shared.options.tenant?.mayConnect() === false) {
      return false;
    }
    return this.room.take(wanting, node, this.#shared.config.pool.total);
  }

  connect(server: Connection): Link {
    const { transport } = this.#shared.options;
    transport.began();
    return transport.connect(this.#shared.wayTo(server.endpoint), server);
  }

  disconnected(server: Connection): void {
    if (this.processes.get(server.processId) === server) {
      this.processes.delete(server.processId);
    }
    this.room.gone(server.endpoint.node);
  }

  /** New connections begin with it; those that there are end when their clients let go. */
  defaultsChanged(only?: { readonly database: string; readonly user: string }): void {
    for (const pool of this.#all.values()) {
      const { account } = pool;
      if (only === undefined || (account.database === only.database && account.user === only.user)) {
        account.forgetDefaults();
        pool.known.forgetGreetings();
        pool.reconnect();
      }
    }
  }
}
