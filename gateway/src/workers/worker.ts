/**
 * One worker: its listeners, clients, pools and statistics. Everything in it runs on one thread; several workers share
 * a port by reusePort and divide the budget of server connections.
 */

import { Clients } from "../cluster/clients.ts";
import { Departures, type Pass } from "../cluster/departures.ts";
import type { Orders } from "../cluster/orders.ts";
import { Pools } from "../cluster/pools.ts";
import { type ShardOptions, Shared, type WorkerOptions } from "../cluster/shared.ts";
import { type Config, servesShards } from "../config/config.ts";
import { openFeeds } from "../feed/session-feeds.ts";
import { Shards } from "../shards/shards.ts";
import type { OpenPort } from "../transport/ports.ts";
import { Relays } from "../transport/relays.ts";
import type { Listener } from "../transport/transport.ts";
import { Acceptor } from "./acceptor.ts";
import { MemoryGuard } from "./memory.ts";
import { reachOld } from "./reach-old.ts";

const sweepEveryMs = 250;
const stopping = "the gateway is shutting down";
/** Between looks for those who can go to another process: they wait for it. */
const departMs = 5;
/** While clients are waited for. */
const lookAgainMs = 20;
/** Of the clients that could not move. */
const maxLogged = 20;

export class Worker {
  readonly options: WorkerOptions;
  readonly shared: Shared;
  readonly pools: Pools;
  readonly clients: Clients;
  readonly acceptor: Acceptor;
  #shards: Shards | undefined;
  #otherShards: readonly ShardOptions[];
  readonly #relays: Relays;
  readonly #memory = new MemoryGuard();
  readonly #listeners: Listener[] = [];
  readonly #ports: OpenPort[] = [];
  readonly #unsubscribe: () => void;
  #sweeper: NodeJS.Timeout | undefined;
  /** At most relays are left. */
  #stopped = false;

  constructor(options: WorkerOptions) {
    this.options = options;
    this.shared = new Shared(options);
    this.pools = new Pools(this.shared, () => this.clients);
    this.clients = new Clients(this.shared, this.pools);
    this.#otherShards = options.shards;
    this.#shards = servesShards(options.config) ? new Shards(this, openFeeds) : undefined;
    this.acceptor = new Acceptor(this);
    this.#relays = new Relays(options.transport);
    this.#unsubscribe = options.leaders.subscribe((view) => {
      options.transport.turn(() => {
        this.clients.follow(view);
        this.pools.follow(view);
      });
    });
  }

  /** Undefined: it serves no sharded databases. */
  get shards(): Shards | undefined {
    return this.#shards;
  }

  get config(): Config {
    return this.shared.config;
  }

  nowMs(): number {
    return this.shared.nowMs();
  }

  /** Those of home, and of each other shard. */
  get allPools(): readonly Pools[] {
    return [this.pools, ...(this.shards?.others ?? []).map(({ pools }) => pools)];
  }

  obey(orders: Orders): void {
    for (const pools of this.allPools) {
      pools.obey(orders);
    }
  }

  /** Shares of servers' connections have changed. */
  limitsChanged(): void {
    for (const { room } of this.allPools) {
      room.changed();
    }
  }

  /** Another worker wants a connection, and the limit is reached. */
  makeRoom(): void {
    for (const { room } of this.allPools) {
      room.make();
    }
  }

  /** Where it listens. */
  get ports(): readonly OpenPort[] {
    return this.#ports;
  }

  /**
   * Listens as configured: on the sockets of the process before this one, if there are any. `chosen`: the port that
   * another worker has got where the configuration names none.
   */
  async open(
    before: readonly OpenPort[],
    chosen = this.config.listen.port,
  ): Promise<{ readonly port: number; readonly readPort: number | undefined }> {
    const { readPort } = this.config.listen;
    this.#beginSweeps();
    if (this.config.upgrade !== undefined && before.length > 0) {
      await reachOld(this);
    }
    return {
      port: await this.#open(before, chosen, false),
      readPort: readPort === undefined ? undefined : await this.#open(before, readPort, true),
    };
  }

  async #open(before: readonly OpenPort[], wanted: number, readOnly: boolean): Promise<number> {
    const known = before.filter((each) => each.readOnly === readOnly);
    let port = wanted;
    for (const fd of known.length === 0 ? [undefined] : known.map((each) => each.fd)) {
      port = await this.#listen(wanted, readOnly, fd);
    }
    return port;
  }

  async #listen(port: number, readOnly: boolean, fd: number | undefined): Promise<number> {
    const { workers, listen } = this.config;
    const { host } = listen;
    const server = await this.options.transport.listen(
      { host, port, backlog: 4096, fd, ...(workers > 1 ? { reusePort: true } : {}) },
      (link) => this.acceptor.accept(link, readOnly),
    );
    this.#listeners.push(server);
    const named = (readOnly ? listen.readPort : listen.port) ?? port;
    this.#ports.push({ host, port: named, readOnly, fd: server.fd });
    return server.port;
  }

  /** Before `reconfigure`. */
  followShards(others: readonly ShardOptions[]): void {
    this.#otherShards = others;
    this.#shards?.follow(others);
  }

  reconfigure(config: Config): void {
    this.shared.reconfigure(config);
    if (this.#shards === undefined && servesShards(config)) {
      this.#shards = new Shards(this, openFeeds);
      this.#shards.follow(this.#otherShards);
      // The server connections that there are haven't shown the gateways' key.
      this.options.transport.turn(() => this.pools.defaultsChanged());
    }
    this.pools.reconfigure(config);
    this.shards?.reconfigure(config);
    this.acceptor.reconfigure();
  }

  #beginSweeps(): void {
    this.#sweeper ??= setInterval(
      () =>
        this.options.transport.turn(() => {
          this.sweep();
          this.#memory.sweep(this);
        }),
      sweepEveryMs,
    ).unref();
  }

  sweep(): void {
    if (this.#stopped) {
      return;
    }
    this.pools.sweep();
    this.acceptor.sweep();
    this.clients.sweep();
    this.shards?.sweep();
  }

  #stopListening(): void {
    for (const listener of this.#listeners) {
      listener.close();
    }
    this.#ports.length = 0;
  }

  /**
   * Another process has the ports now. Clients go there as soon as they rest, and are served here until then; who can't
   * go may stay until nobody has gone for `drainMs`. That ends, because no new clients come and each one goes only once.
   */
  async handOver(pass: Pass): Promise<void> {
    this.#stopListening();
    const departures = new Departures(this.clients, pass, this.#relays);
    this.clients.leaveBy(departures);
    const sharded = this.shards?.leave(pass, this.#relays);
    let movedAtMs = this.nowMs();
    while (this.#busy && this.nowMs() - movedAtMs < this.config.drainMs) {
      if ((await departures.send()) + ((await sharded?.send()) ?? 0) > 0) {
        movedAtMs = this.nowMs();
      } else {
        // Of many who can't go, each costs something.
        const pauseMs = departMs + this.clients.size / 100;
        await new Promise((resolve) => setTimeout(resolve, pauseMs));
        departures.lookAgain();
        sharded?.lookAgain();
      }
      this.options.transport.turn(() => {
        for (const pools of this.allPools) {
          pools.shrink();
        }
      });
    }
    sharded?.end();
    this.#logStayers();
    this.#stopServing();
  }

  #logStayers(): void {
    const sessions = [...this.clients.values()].filter(({ gone }) => !gone);
    const replicating = this.clients.tunnels.size;
    const count = sessions.length + replicating;
    if (count === 0) {
      return;
    }
    const clients = sessions.slice(0, maxLogged).map(({ link, branch }) => {
      const { database, user } = branch.pool.account;
      return { peer: link.peer, database, user, pinned: branch.own || !branch.pinning.none };
    });
    this.options.log.warn(
      { count, replicating, clients },
      "drainMs is over: disconnecting clients that could not move",
    );
  }

  /** After `handOver`: ends when the last client with TLS has left. */
  async relay(): Promise<void> {
    this.options.transport.turn(() => this.acceptor.close("another gateway process has taken over"));
    if (this.#relays.size > 0) {
      this.options.log.info({ clients: this.#relays.size }, "this process stays to relay clients with TLS");
    }
    while (this.#relays.size > 0) {
      await new Promise((resolve) => setTimeout(resolve, sweepEveryMs));
      this.options.transport.turn(() => this.#relays.sweep(this.nowMs()));
    }
  }

  get #busy(): boolean {
    return this.clients.size + this.clients.tunnels.size + this.acceptor.size > 0;
  }

  /** No new clients; those that are here may finish their transactions. A relay sees none, so it gets the whole time. */
  async drain(): Promise<void> {
    this.shared.drain();
    this.#stopListening();
    const sinceMs = this.nowMs();
    while (this.clients.size + this.#relays.size > 0 && this.nowMs() - sinceMs < this.config.drainMs) {
      this.options.transport.turn(() => this.sweep());
      await new Promise((resolve) => setTimeout(resolve, lookAgainMs));
    }
    await this.options.tracing?.tracer?.flush();
    this.close();
  }

  close(): void {
    this.options.tracing?.tracer?.close();
    this.#stopServing();
    this.options.transport.turn(() => this.#relays.close());
  }

  #stopServing(): void {
    if (this.#stopped) {
      return;
    }
    this.#stopped = true;
    this.#unsubscribe();
    clearInterval(this.#sweeper);
    this.#stopListening();
    this.options.transport.turn(() => {
      this.clients.close(stopping);
      this.pools.close(stopping);
      this.shards?.close(stopping);
    });
  }
}
