/** A few connections to this node's Postgres as its superuser, for work that is repeated often. */

import { codeOf } from "@quorate/common";
import { type LocalServer, ownSession, readsWithoutProof } from "@quorate/common/postgres/local-sql.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";

/** One statement in a transaction of its own. The rows come only after its commit. */
export type Sql = <Row>(database: string, sql: string, values?: readonly unknown[]) => Promise<Row[]>;

/**
 * These sessions continue while the leader hands over, because running transactions may wait for them. They need no proof
 * that it still leads: whatever they see is committed, and whatever they change needs the quorum. They hardly wait for
 * locks, because others need their connection, and everything is tried again.
 */
const options = `${ownSession} ${readsWithoutProof} -c quorate.control=on -c lock_timeout=100ms`;
const connectionsEach = 2;
const waitMs = 5_000;
const idleMs = 2_000;
/** DROP DATABASE waits 5 s for other sessions to leave. */
const lifetimeSeconds = 3;
/** Connections to more databases are closed at once, because the gateways have most of Postgres's connections. */
export const databasesKept = 3;

export class Sessions {
  readonly #server: LocalServer;
  readonly #name: string;
  readonly #options: string;
  readonly #pools = new Map<string, pg.Pool>();
  #ended = false;

  /** `polls`: its statements stay out of the statistics, or they would look like use, and keep the cluster awake. */
  constructor(server: LocalServer, name: string, polls = false) {
    this.#options = polls ? `${options} -c track_activities=off` : options;
    this.#server = server;
    this.#name = name;
  }

  /** It has no time limit: a backend that waits for the quorum would stay, and the next attempt would add another one. */
  readonly sql: Sql = async (database, sql, values = []) => {
    if (this.#ended) {
      throw new Error("this node no longer leads");
    }
    const pool = this.#pools.get(database) ?? this.#open(database);
    try {
      return (await pool.query(sql, [...values])).rows;
    } finally {
      if (pool.totalCount === 0 && pool.waitingCount === 0 && this.#pools.get(database) === pool) {
        this.#pools.delete(database);
      }
    }
  };

  #open(database: string): pg.Pool {
    const pool = new pg.Pool({
      host: this.#server.socketDirectory,
      port: this.#server.port,
      user: "postgres",
      database,
      application_name: this.#name,
      options: this.#options,
      max: connectionsEach,
      connectionTimeoutMillis: waitMs,
      maxLifetimeSeconds: database === "postgres" ? 0 : lifetimeSeconds,
      idleTimeoutMillis: this.#pools.size < databasesKept ? idleMs : 1,
    });
    pool.on("error", () => undefined);
    pool.on("connect", (client) => client.on("error", () => undefined));
    this.#pools.set(database, pool);
    return pool;
  }

  end(): void {
    this.#ended = true;
    for (const pool of this.#pools.values()) {
      pool.end().catch(() => undefined);
    }
    this.#pools.clear();
  }
}

/** The error of a database that has just been dropped. */
export const isGone = (error: unknown): boolean => codeOf(error) === "3D000";

/**
 * A shard has UTF8; with another encoding a database may refuse our connection. While one is copied, moved, renamed or
 * dropped, a login waits for its lock, and keeps its backend after we have given up.
 */
const databasesSql = `select datname as name from pg_database
  where datallowconn and datconnlimit <> -2 and datname not in ('postgres', 'template1')
  and encoding = pg_char_to_encoding('UTF8') and oid not in (select objid from pg_locks
    where classid = 'pg_database'::regclass and mode in ('ShareLock', 'AccessExclusiveLock') and locktype = 'object')`;

/**
 * Leaves out the databases that were made in SQL, or are just being made. Those in `known` needn't be checked again.
 */
export async function shardedDatabases(sql: Sql, known: readonly string[] = []): Promise<string[]> {
  const all = await sql<{ name: string }>("postgres", databasesSql);
  const isSharded = (name: string): Promise<boolean> =>
    sql(name, isShardedSql).then(
      (rows) => rows.length > 0,
      (error: unknown) => (isGone(error) ? false : Promise.reject(error)),
    );
  const sharded: string[] = [];
  for (const { name } of all) {
    if (known.includes(name) || (await isSharded(name))) {
      sharded.push(name);
    }
  }
  return sharded;
}

/** Returns undefined if no database can tell yet. */
export async function isHome(sql: Sql): Promise<boolean | undefined> {
  for (const database of await shardedDatabases(sql)) {
    // A database that is being sharded, or copied to a new shard, may still have another cluster's row.
    const [row] = await sql<{ leads: boolean }>(
      database,
      "select name = home as leads from quorate.shard join quorate.shards using (name) where identifier = quorate.own_identifier()",
    );
    if (row !== undefined) {
      return row.leads;
    }
  }
  return undefined;
}
