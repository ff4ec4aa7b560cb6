/** What a worker has for sharded databases: pools and sessions on each other shard, the maps, and the plans. */

import type { ShardName } from "@quorate/sharding";
import { wireError } from "@quorate/wire/errors.ts";
import type { Pool } from "../backend/pool.ts";
import { Clients, type SessionSpec } from "../cluster/clients.ts";
import type { Pass } from "../cluster/departures.ts";
import { Pools } from "../cluster/pools.ts";
import { type ShardOptions, Shared } from "../cluster/shared.ts";
import type { Config } from "../config/config.ts";
import type { Proof } from "../logins/login.ts";
import type { Relays } from "../transport/relays.ts";
import type { LinkOwner, ServerSideLink } from "../transport/transport.ts";
import { Arrival } from "./arrival.ts";
import { failure } from "./connections/messages.ts";
import { Outages, silenceMs } from "./connections/outages.ts";
import { ShardSession } from "./connections/shard-session.ts";
import type { OpenFeeds } from "./execution/feeds.ts";
import { type MovedWhole, ShardedDepartures, specOf } from "./moving.ts";
import { Catalog } from "./routing/catalog.ts";
import { FastPlanCache } from "./routing/plan-cache.ts";
import { Texts } from "./routing/statements.ts";
import { ShardedSession } from "./session.ts";

export type Cluster = { readonly shared: Shared; readonly pools: Pools; readonly clients: Clients };

type OtherCluster = Cluster & { readonly name: ShardName; readonly unsubscribe: () => void };

/** A login waits this long for home, if home has said before that its database is sharded. */
const answerMs = 300;
const forgetMs = 600_000;
const recheckMs = 2_000;

export class Shards {
  readonly home: Cluster;
  readonly openFeeds: OpenFeeds;
  readonly outages: Outages;
  readonly texts = new Texts();
  readonly fastPlans = new FastPlanCache(this.texts);
  #others: readonly OtherCluster[];
  #departures: ShardedDepartures | undefined;
  readonly #catalogs = new Map<string, Catalog>();
  readonly #rechecking = new Set<string>();
  /** For a pool of another shard: the one at home with the same role and database. */
  readonly #twins = new WeakMap<Pool, Pool>();

  constructor(home: Cluster, openFeeds: OpenFeeds) {
    this.home = home;
    this.openFeeds = openFeeds;
    this.#others = home.shared.options.shards.map((each) => this.#open(each));
    this.outages = new Outages(home.shared, () => this.#others);
  }

  /** False if the database's map is known, and lacks that shard. One that is being added or removed has outdated copies. */
  mayBeMember(shard: ShardName, database: string): boolean {
    return this.#catalogs.get(database)?.map?.shards.some(({ name }) => name === shard) ?? true;
  }

  #catalogOf(database: string): Catalog {
    return (
      this.#catalogs.get(database) ??
      new Catalog(this.home.shared.options.transport, this.outages, (shard, pool) =>
        this.mayBeMember(shard, database) ? this.reach(shard, pool).pool : undefined,
      )
    );
  }

  get others(): readonly OtherCluster[] {
    return this.#others;
  }

  #open({ name, ...own }: ShardOptions): OtherCluster {
    const { options, config, tally } = this.home.shared;
    const shared = new Shared({ ...options, ...own, config }, tally);
    const pools = new Pools(shared, () => clients, this.home.pools, name);
    const clients: Clients = new Clients(shared, pools);
    const unsubscribe = own.leaders.subscribe((view) =>
      options.transport.turn(() => {
        clients.follow(view);
        pools.follow(view);
      }),
    );
    return { name, shared, pools, clients, unsubscribe };
  }

  /** The configuration names these now. Sessions that have nothing open on a shard go on without it. */
  follow(shards: readonly ShardOptions[]): void {
    this.home.shared.options.transport.turn(() => {
      const before = this.#others;
      this.#others = shards.map((each) => before.find(({ name }) => name === each.name) ?? this.#open(each));
      for (const added of this.#others.filter((each) => !before.includes(each))) {
        added.pools.obey(this.home.pools.orders);
      }
      for (const gone of before.filter((each) => !this.#others.includes(each))) {
        for (const { link } of [...gone.clients.values()]) {
          if (link instanceof ShardSession) {
            link.leaveIfIdle();
          }
        }
        closeCluster(gone, `the shard ${gone.name} has been removed`);
      }
    });
  }

  /** Whoever has proved himself gets a session, of the kind that his database needs. */
  begin(link: ServerSideLink, spec: SessionSpec, proof: Proof | undefined, moved?: MovedWhole): LinkOwner {
    const { clients, shared } = this.home;
    const { transport } = shared.options;
    const catalog = this.#catalogOf(spec.database);
    const unsharded = (): LinkOwner =>
      spec.replicates === undefined
        ? clients.begin(link, spec, proof)
        : clients.beginTunnel(link, spec.replicates, proof);
    if (catalog.staysUnsharded && moved === undefined) {
      return unsharded();
    }
    const pool = clients.poolOf(spec, proof);
    this.#catalogs.set(spec.database, catalog);
    const arrival = new Arrival(link, transport, clients.expect(pool));
    const admit = () =>
      moved !== undefined && catalog.map === undefined
        ? arrival.refuse(failure({ code: "57P01", message: "this database isn't sharded any more" }))
        : arrival.becomes(() => {
            const { map } = catalog;
            return map === undefined
              ? unsharded()
              : new ShardedSession({ shards: this, catalog, map, pool, link, spec, moved });
          });
    // That a database is not sharded counts only if home has just said so.
    const wasSharded = catalog.map !== undefined;
    transport.began();
    this.#refresh(catalog, pool).then(admit, (error: unknown) =>
      catalog.map === undefined ? arrival.refuse(error) : admit(),
    );
    if (wasSharded) {
      shared.later(answerMs, () => {
        // If home hangs, the session would begin there, and hang too. So it waits until that is known.
        const { outages } = this;
        const mayHang = outages.awaitsHome && !outages.isHomeDown && outages.substitutes.length > 0;
        void (mayHang && pool.gate.open ? shared.later(silenceMs, admit) : admit());
      });
    }
    return arrival;
  }

  async #refresh(catalog: Catalog, pool: Pool): Promise<void> {
    const wasSharded = catalog.map !== undefined;
    await catalog.refresh(pool);
    if (!wasSharded && catalog.map !== undefined) {
      this.home.shared.options.transport.turn(() => this.#endUnsharded(pool.account.database));
    }
  }

  /** A database may be sharded while its clients work, and nobody logs in. One that isn't used costs nothing. */
  #recheck(pool: Pool): void {
    const { pools, shared } = this.home;
    const { database, user } = pool.account;
    const atLeader = pools.get(`${database}\0${user}`);
    const catalog = this.#catalogOf(database);
    if (
      catalog.map !== undefined ||
      !atLeader?.account.clients ||
      shared.nowMs() - catalog.askedAtMs < recheckMs ||
      this.#rechecking.has(database)
    ) {
      return;
    }
    this.#catalogs.set(database, catalog);
    this.#rechecking.add(database);
    shared.options.transport.began();
    void this.#refresh(catalog, atLeader)
      .catch(() => undefined)
      .then(() => {
        pool.account.forgetUse();
        atLeader.account.forgetUse();
        this.#rechecking.delete(database);
      });
  }

  /** A client of another process goes on here. */
  adopt(fd: number, moved: MovedWhole): boolean {
    const { transport } = this.home.shared.options;
    let arrival: LinkOwner | undefined;
    const adopted = transport.adopt(fd, (link) => {
      link.speaksFor(moved.peer);
      arrival = this.begin(link, specOf(moved), undefined, moved);
      return arrival;
    });
    if (moved.kept.length > 0) {
      transport.turn(() => arrival?.data(moved.kept, 0, moved.kept.length));
    }
    return adopted;
  }

  /** From now on clients leave for another process. */
  leave(pass: Pass, relays: Relays): ShardedDepartures {
    this.#departures = new ShardedDepartures(this.home.clients, pass, relays);
    return this.#departures;
  }

  get departures(): ShardedDepartures | undefined {
    return this.#departures;
  }

  /** They would take home's rows for all. */
  #endUnsharded(database: string): void {
    for (const session of [...this.home.clients.values()]) {
      if (session.link.whole === undefined && session.branch.pool.account.database === database) {
        session.fatal(
          wireError("FATAL", "57P01", "this database has been sharded", { hint: "Connect again." }),
        );
      }
    }
  }

  /** Another shard, and its pool that can log in as `twin` does at home. */
  reach(shard: ShardName, twin: Pool): { readonly clients: Clients; readonly pool: Pool } {
    const cluster = this.others.find(({ name }) => name === shard);
    if (cluster === undefined) {
      const hint =
        "If that lasts, see quorate status. If you have listed the shards in the gateway's configuration, add it there, and reload that.";
      throw failure({ code: "F0000", message: `the gateway doesn't know the shard ${shard}`, hint });
    }
    if (twin.gate.over) {
      throw failure({ code: "57P01", message: "the role or database of this session has been replaced" });
    }
    const { database, user, keys } = twin.account;
    const before = cluster.pools.get(`${database}\0${user}`);
    // Home has found that another role or database has taken the name.
    if (before !== undefined && this.#twins.get(before)?.gate.over === true) {
      cluster.shared.options.transport.turn(() => before.end());
    }
    const pool = cluster.pools.of(database, user, keys);
    this.#twins.set(pool, twin);
    return { clients: cluster.clients, pool };
  }

  reconfigure(config: Config): void {
    for (const { shared, pools } of this.others) {
      shared.reconfigure(config);
      pools.reconfigure(config);
    }
  }

  sweep(): void {
    for (const { pools, clients } of this.others) {
      pools.sweep();
      clients.sweep();
    }
    for (const pool of this.home.pools.values()) {
      if (pool.account.wasUsed || pool.servers.size > pool.idle.length) {
        this.#recheck(pool);
      }
    }
    for (const [database, { askedAtMs, map }] of this.#catalogs) {
      if (map === undefined && this.home.shared.nowMs() - askedAtMs > forgetMs) {
        this.#catalogs.delete(database);
      }
    }
  }

  close(reason: string): void {
    for (const cluster of this.others) {
      closeCluster(cluster, reason);
    }
  }
}

function closeCluster({ pools, clients, unsubscribe }: OtherCluster, reason: string): void {
  unsubscribe();
  clients.close(reason);
  pools.close(reason);
}
