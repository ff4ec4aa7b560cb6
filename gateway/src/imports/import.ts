/** A database that is being imported: where the pools of its clients lead, and whether they wait. */

import { hostPort } from "@quorate/common";
import type { OldServer } from "@quorate/proto/tables/import-route.ts";
import { clientContext } from "@quorate/wire/secure-context.ts";
import type { Connection } from "../backend/connection.ts";
import type { Pool } from "../backend/pool.ts";
import type { Endpoint } from "../route/endpoint.ts";
import type { View } from "../route/leader-source.ts";
import { Branch } from "../session/branch.ts";
import type { Session } from "../session/session.ts";
import { cross } from "./crossing.ts";
import type { OldCluster } from "./old-cluster.ts";
import { Watch, type Watcher } from "./watch.ts";

/** What an import needs of its worker. */
export type ImportHost = {
  readonly isUpgrade: boolean;
  /** Of the pool's shard in our cluster. */
  view(pool: Pool): View;
  /** Undefined: home. */
  shardOf(pool: Pool): string | undefined;
  /** Those of clients on all shards, and the one that looks up their logins in a major upgrade. */
  pools(database: string): readonly Pool[];
  sessions(): Iterable<Session>;
  oldCluster(sidecars: NonNullable<OldServer["sidecars"]>, changed: () => void): OldCluster;
  /** Where the watch of this database gets its connection. */
  watchPool(database: string): Pool;
};

/** A request that a closed side refuses is repeated for this time. */
const repeatForMs = 5_000;

/** A transaction of this age would probably outlast the pause of a switch. */
const longTransactionMs = 1_000;

const nowhere: View = { leader: undefined, holding: false, followers: [] };

export class Import implements Watcher {
  readonly database: string;
  readonly #host: ImportHost;
  readonly #firstRefusedAtMs = new WeakMap<object, number>();
  /** Undefined: the import has ended. */
  #watch: Watch | undefined;
  #old: Endpoint | undefined;
  /** In a major upgrade, by shard. One route leads the pools of all, so they change sides together. */
  readonly #oldClusters = new Map<string | undefined, OldCluster>();
  #side: "old" | "new" | "unknown" = "unknown";
  #isHeld = false;

  constructor(database: string, host: ImportHost) {
    this.database = database;
    this.#host = host;
  }

  /** A new connection has found that the database is an import. */
  found(nowMs: number): void {
    if (this.#watch === undefined) {
      this.#watch = new Watch(this, () => this.#host.watchPool(this.database));
      this.hold();
      this.#watch.sweep(nowMs);
    }
  }

  sweep(nowMs: number): void {
    this.#watch?.sweep(nowMs);
  }

  close(): void {
    this.#watch?.close();
    this.#leaveOld();
  }

  #leaveOld(): void {
    for (const each of this.#oldClusters.values()) {
      each.close();
    }
    this.#oldClusters.clear();
  }

  /** Our followers may be given reads. */
  get isHere(): boolean {
    return this.#side === "new" && !this.#isHeld;
  }

  /** The pool gets the view that holds for this database. Its gate opens last. */
  lead(pool: Pool): void {
    const { gate } = pool;
    const opens = gate.awaitsImport && !this.#isHeld;
    if (this.#isHeld && pool.node === undefined) {
      gate.awaitImport();
    }
    pool.follow(this.#viewFor(pool));
    if (opens) {
      gate.awaitImportNoMore();
      pool.serve();
    }
  }

  #viewFor(pool: Pool): View {
    if (this.#side === "new") {
      return this.#host.view(pool);
    }
    if (this.#side === "unknown" || this.#old === undefined) {
      return nowhere;
    }
    const shard = this.#host.shardOf(pool);
    return (
      this.#oldClusters.get(shard)?.viewAs(this.#old) ?? {
        ...nowhere,
        leader: shard === undefined ? this.#old : undefined,
      }
    );
  }

  #leadAll(): void {
    for (const pool of this.#host.pools(this.database)) {
      this.lead(pool);
    }
  }

  /** A side has refused to write. True: the request may be repeated, if it can be. */
  refused(request: object, nowMs: number): boolean {
    const sinceMs = this.#firstRefusedAtMs.get(request) ?? nowMs;
    this.#firstRefusedAtMs.set(request, sinceMs);
    this.#watch?.doubt();
    return this.#watch !== undefined && nowMs - sinceMs < repeatForMs;
  }

  // --- for its watch

  get isQuiet(): boolean {
    return this.#servers.every((server) => server.holder?.yieldServer() === true || isQuiet(server));
  }

  hindrances(nowMs: number): readonly number[] {
    const sinceMs = this.#isHeld ? nowMs : nowMs - longTransactionMs;
    return this.#servers
      .filter((server) => !server.reader && !isQuiet(server))
      .filter(
        ({ holder }) => holder instanceof Branch && holder.session.activity.transactionSinceMs <= sinceMs,
      )
      .map(({ processId }) => processId);
  }

  get #servers(): Connection[] {
    return this.#host.pools(this.database).flatMap(({ servers }) => [...servers]);
  }

  learn({ host, port, database, tls, types, sidecars, shards = {} }: OldServer): void {
    for (const [shard, nodes] of [[undefined, sidecars] as const, ...Object.entries(shards)]) {
      if (nodes !== undefined && !this.#oldClusters.has(shard)) {
        this.#oldClusters.set(
          shard,
          this.#host.oldCluster(nodes, () => this.#leadAll()),
        );
      }
    }
    const context = tls && clientContext(tls.ca);
    const foreign = {
      database: sidecars === undefined ? database : undefined,
      tls: tls && context && { context, checks: tls.checks },
      ourTypeIds: new Map(types),
    };
    this.#old = { node: `${hostPort(host, port)}/${database}`, term: 0, host, port, foreign };
  }

  hold(): void {
    if (!this.#isHeld) {
      this.#isHeld = true;
      this.#leadAll();
    }
  }

  serve(side: "old" | "new"): void {
    if (side === this.#side && !this.#isHeld) {
      return;
    }
    if (side !== this.#side) {
      this.hold();
      this.#changeTo(side);
    }
    this.#isHeld = false;
    this.#leadAll();
  }

  ended(): void {
    this.#watch = undefined;
    this.#leaveOld();
    this.serve("new");
  }

  #changeTo(side: "old" | "new"): void {
    const pools = this.#host.pools(this.database);
    for (const pool of pools) {
      pool.known.forgetGreetings();
    }
    if (this.#side !== "unknown") {
      const pairs = [...(this.#old?.foreign?.ourTypeIds ?? [])];
      const typeIds = new Map(side === "new" ? pairs : pairs.map(([there, here]) => [here, there]));
      for (const session of this.#host.sessions()) {
        if (session.branch.pool.account.database === this.database) {
          cross(session, typeIds);
        } else if (pools.includes(session.branch.pool)) {
          cross(session, new Map()); // it only has this database as its guide
        }
      }
    }
    this.#side = side;
    const { database } = this;
    pools[0]?.host.log("info", `the ${side} side of an import serves`, { database, old: this.#old?.node });
  }
}

/** A pinned client never returns its connection, so it is enough that it rests. */
function isQuiet(server: Connection): boolean {
  const { holder } = server;
  return server.idle && (!(holder instanceof Branch) || (!holder.pinning.none && !holder.session.unsynced));
}
