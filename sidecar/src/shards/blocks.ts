/** Fetches values of sequences from home, before this shard's sessions run out of them. */
import type { Asker } from "@quorate/proto/shards.ts";
import type { Shards } from "./other-shards.ts";
import { isGone, type Sql, shardedDatabases } from "./sessions.ts";

type Home = { readonly name: string; readonly identifier: string };

type Wanted = {
  readonly version: string;
  readonly sequence: string;
  readonly id: string;
  readonly count: number;
};

/**
 * Home changes definitions first, so a name may mean another sequence there. It means the same one if home, after it has
 * drawn, still has the version that this shard had before it looked the name up.
 */
const wantedSql =
  "select quorate.map_version() as version, sequence, sequence::regclass::oid::text as id, count from quorate.wanted_blocks()";
const wantingSql = `select datname as name from pg_database, current_setting('quorate.wanting_blocks') wanting
  where oid = any (wanting::oid[])`;
const addSql = "select quorate.add_block($1, $2, $3) where quorate.map_version() = $4";
const homeSql = "select name, identifier from quorate.shards where name = (select home from quorate.shard)";
/** A session waits 5 s for a block, and that may be in a new database. */
const listEveryMs = 2_000;

export class Blocks {
  readonly #self: Asker;
  readonly #sql: Sql;
  readonly #shards: Shards;
  /** This has the home of each sharded database. */
  #homes = new Map<string, Home>();
  /** When to look for new databases. */
  #listAtMs = 0;

  constructor(self: Asker, sql: Sql, shards: Shards) {
    this.#self = self;
    this.#sql = sql;
    this.#shards = shards;
  }

  /** Returns how many databases it has asked. One sequence's failure doesn't hold up the others. */
  async turn(): Promise<number> {
    const failures: unknown[] = [];
    const note = (error: unknown): [] => {
      failures.push(...(isGone(error) ? [] : [error]));
      return [];
    };
    // A login costs far more than this question, and usually no database wants anything.
    const wanting = (await this.#sql<{ name: string }>("postgres", wantingSql)).map(({ name }) => name);
    if (wanting.length > 0 && performance.now() >= this.#listAtMs) {
      await this.#list().catch(note);
    }
    const away = [...this.#homes].filter(
      ([database, home]) => wanting.includes(database) && home.name !== this.#self.shard,
    );
    for (const [database, home] of away) {
      const wanted = await this.#sql<Wanted>(database, wantedSql).catch(note);
      if (wanted.length === 0 || (await this.#isSpare(database).catch(note)) !== false) {
        continue;
      }
      // Restored shards get their identifiers while they run.
      const [now = home] = await this.#sql<Home>(database, homeSql).catch(note);
      await Promise.all(wanted.map((each) => this.#fetch(database, now, each).catch(note)));
    }
    if (failures.length > 0) {
      throw failures[0];
    }
    return away.length;
  }

  /** During a major upgrade, home would refuse until this cluster serves. */
  async #isSpare(database: string): Promise<boolean> {
    return (await this.#sql(database, "select where quorate.is_spare()")).length > 0;
  }

  async #list(): Promise<void> {
    this.#listAtMs = performance.now() + listEveryMs;
    const homes = new Map<string, Home>();
    for (const database of await shardedDatabases(this.#sql, [...this.#homes.keys()])) {
      const home = this.#homes.get(database) ?? (await this.#sql<Home>(database, homeSql))[0];
      if (home !== undefined) {
        homes.set(database, home);
      }
    }
    this.#homes = homes;
  }

  /** A block that gets lost on its way leaves a gap, as a crash does in any sequence. */
  async #fetch(database: string, home: Home, { id, ...wanted }: Wanted): Promise<void> {
    const request = { asker: this.#self, database, home: home.identifier, ...wanted };
    const { low, high } = await this.#shards.ask([home.name], "takeBlock", request);
    await this.#sql(database, addSql, [id, low, high, wanted.version]);
  }
}
