/**
 * The map of one database, as a worker knows it. It is read through the pool of the session that needs it: from home,
 * or from another shard while home is down.
 * Shards refuse statements that were planned with another map, so asking now and then only spares such refusals.
 */

import type { LoadedMap, ShardName } from "@quorate/sharding";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import type { Pool } from "../../backend/pool.ts";
import type { Transport } from "../../transport/transport.ts";
import { ask } from "../connections/ask.ts";
import { Failure } from "../connections/messages.ts";
import type { Outages } from "../connections/outages.ts";
import { Unfinished } from "../connections/unfinished.ts";
import { NeededShards } from "../transactions/late-snapshots.ts";
import { askMapWithCode } from "./map-reading.ts";
import { RowShards } from "./row-shards.ts";
import type { Scope } from "./statements.ts";

const askEveryMs = 1_000;
/** A database that isn't sharded after this time is no new one that is just being made a sharded one. */
const settledMs = 2_000;
const maxScopes = 1_000;

/**
 * Only a superuser can create the extension. A database that has been replaced has another oid. An update of the extension
 * may add to the map without raising the map's version, so the extension's version is a part of the answer.
 */
const shardedSql =
  "SELECT d.oid::pg_catalog.text OPERATOR(pg_catalog.||) (SELECT pg_catalog.concat(' ', extversion) " +
  "FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) 'quorate_sharding') " +
  `FROM pg_catalog.pg_database d WHERE EXISTS (${isShardedSql}) ` +
  "AND d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database()";

type Reading = { readonly now: Promise<void>; next?: Promise<void> };

/** The pool on that shard for the role of this pool at home. Undefined: that shard must not be asked. */
type PoolAt = (shard: ShardName, pool: Pool) => Pool | undefined;

/** Both of its numbers only rise. */
const countOf = (version: string): number => version.split(".").reduce((sum, each) => sum + Number(each), 0);

export class Catalog {
  readonly rowShards = new RowShards();
  /** Subjects of statements that have needed a transaction with this map, see relays.ts. */
  readonly relaying = new Set<string>();
  readonly neededShards = new NeededShards(() => this.#transport.nowMs());
  readonly #transport: Transport;
  readonly #outages: Outages;
  readonly #poolAt: PoolAt;
  #map: LoadedMap | undefined;
  #oid: string | undefined;
  #scopes = new Map<string, Scope>();
  readonly #readings = new Map<Pool, Reading>();
  /** Those that pass a pause can't wait for one that doesn't. */
  readonly #passingReadings = new Map<Pool, Reading>();
  readonly #unfinished = new WeakMap<Pool, Unfinished>();
  #askedAtMs = Number.NEGATIVE_INFINITY;
  /** Readings are numbered, so that a slow one doesn't bring back an older map. */
  #begun = 0;
  #taken = 0;
  /** When the first and the last reading began that found no map. */
  #unsharded: { readonly sinceMs: number; readonly lastMs: number } | undefined;

  constructor(transport: Transport, outages: Outages, poolAt: PoolAt) {
    this.#outages = outages;
    this.#poolAt = poolAt;
    this.#transport = transport;
  }

  /** Undefined: the database isn't sharded. */
  get map(): LoadedMap | undefined {
    return this.#map;
  }

  get askedAtMs(): number {
    return this.#askedAtMs;
  }

  /**
   * Home needn't be asked: it has said so for a while, and again a moment ago. If the database has been sharded since,
   * its shards refuse the statements of a session that doesn't know it.
   */
  get staysUnsharded(): boolean {
    const { sinceMs = 0, lastMs = 0 } = this.#unsharded ?? {};
    return lastMs - sinceMs >= settledMs && this.#transport.nowMs() - lastMs < askEveryMs;
  }

  /** Of the sessions that have this pool at home. */
  unfinishedOf(pool: Pool): Unfinished {
    const unfinished = this.#unfinished.get(pool) ?? new Unfinished();
    this.#unfinished.set(pool, unfinished);
    return unfinished;
  }

  /** Of the present map. */
  scope(key: string): Scope | undefined {
    return this.#scopes.get(key);
  }

  keep(key: string, scope: Scope): void {
    if (this.#scopes.size >= maxScopes) {
      this.#scopes = new Map();
    }
    if (scope.map === this.#map) {
      this.#scopes.set(key, scope);
    }
  }

  noteRelaying(subject: string): void {
    void (subject !== "" && this.relaying.size < maxScopes && this.relaying.add(subject));
  }

  /** Nobody waits for it. While home is away, the map stays. */
  poll(pool: Pool): void {
    if (this.#transport.nowMs() - this.#askedAtMs > askEveryMs && !this.#readings.has(pool)) {
      this.#refreshAtHome(pool).catch(() => {});
    }
  }

  /** Ends when the map is at least as new as home's is now, or while home is down, as another shard's. */
  refresh(pool: Pool): Promise<void> {
    return new Promise((resolve, reject) => {
      let isOver = false;
      const end = (): void => {
        isOver = true;
        resolve();
      };
      this.#refreshAtHome(pool).catch(reject).then(end, end);
      this.#outages.askOthers(
        () => isOver,
        (shard) => {
          this.#readAt(shard, pool).then(
            (isSharded) => isSharded && end(),
            () => {}, // another shard may answer, or home
          );
        },
      );
    });
  }

  /** The same for a session whose transaction has a connection to home. PAUSE waits for that, so it can't hold this reading. */
  refreshInTransaction(pool: Pool): Promise<void> {
    return this.#refreshAtHome(pool, true);
  }

  #refreshAtHome(pool: Pool, passesPause = false): Promise<void> {
    const readings = passesPause ? this.#passingReadings : this.#readings;
    const reading = readings.get(pool);
    if (reading !== undefined) {
      const again = () => this.#refreshAtHome(pool, passesPause);
      reading.next ??= reading.now.then(again, again);
      return reading.next;
    }
    const now = this.#read(pool, passesPause).finally(() => readings.delete(pool));
    readings.set(pool, { now });
    return now;
  }

  async #read(pool: Pool, passesPause: boolean): Promise<void> {
    const number = ++this.#begun;
    const nowMs = this.#transport.nowMs();
    this.#askedAtMs = nowMs;
    const askHome = (sql: string) => this.#ask(pool, sql, passesPause);
    const oid = await this.#askHomeForOid(pool, passesPause);
    const version = oid && (await askHome("SELECT quorate.map_version()"));
    const same = oid === this.#oid && version === this.#map?.version;
    const before = oid === this.#oid ? this.#map : undefined;
    const map = same || version === undefined ? undefined : await askMapWithCode(askHome, before);
    if (number < this.#taken) {
      return;
    }
    if (!same) {
      this.#take(map, oid);
    }
    this.#taken = number;
    this.#unsharded =
      oid === undefined ? { sinceMs: this.#unsharded?.sinceMs ?? nowMs, lastMs: nowMs } : undefined;
  }

  /** This question waits for no lock, so it also tells whether home is up. */
  async #askHomeForOid(pool: Pool, passesPause: boolean): Promise<string | undefined> {
    void (pool.gate.open && this.#outages.homeIsAsked());
    try {
      const oid = await this.#ask(pool, shardedSql, passesPause);
      this.#outages.homeAnswers(undefined);
      return oid;
    } catch (error) {
      this.#outages.homeAnswers(error instanceof Failure ? error.code : undefined);
      throw error;
    }
  }

  /** Returns whether that shard has a map. Only home can say that a database isn't sharded. */
  async #readAt(shard: ShardName, poolAtHome: Pool): Promise<boolean> {
    const pool = this.#poolAt(shard, poolAtHome);
    const oid = pool && (await this.#ask(pool, shardedSql));
    const version = pool && oid && (await this.#ask(pool, "SELECT quorate.map_version()"));
    if (pool === undefined || version === undefined) {
      return false;
    }
    // That shard may not have finished the last change of definitions yet.
    const isNewer = (other: string): boolean =>
      this.#map === undefined || countOf(other) > countOf(this.#map.version);
    const map = isNewer(version) ? await askMapWithCode((sql) => this.#ask(pool, sql), undefined) : undefined;
    if (map?.shards.some(({ name }) => name === shard) === true && isNewer(map.version)) {
      this.#take(map, undefined); // without an oid, the next reading at home replaces it
    }
    return this.#map !== undefined;
  }

  #take(map: LoadedMap | undefined, oid: string | undefined): void {
    this.#map = map;
    this.#oid = oid;
    this.relaying.clear();
    this.#scopes = new Map();
  }

  async #ask(pool: Pool, sql: string, passesPause = false): Promise<string | undefined> {
    const rows = await ask(this.#transport, pool, sql, passesPause);
    return rows[0]?.[0] ?? undefined;
  }
}
