/**
 * Keeps the sequences of the copies at the same values. Shards usually draw ids from blocks of their own, but a recorded
 * statement names the ids that one server gave out. So the sharded copy's sequences are ordered.
 */
import { copyNames, DrawnIds, type IdColumn } from "@quorate/sharding/replay/index.ts";
import pg from "pg";
import { type Copies, type Copy, drawingColumnsSql, sequencesFromSql } from "./copies.ts";

/** `draws`: how many values lead from its start to its last value. */
type Position = {
  readonly name: string;
  readonly start: bigint;
  readonly step: bigint;
  readonly draws: bigint;
};

const maxCatchUp = 100_000n;

/** An open transaction of the workload may have locked a sequence, and it goes on only when this query has ended. */
const briefly = (sql: string): string => `set local lock_timeout = '20ms'; ${sql}`;

const positionsSql = `select seqrelid::regclass::text as name, seqstart as start, seqincrement as step,
  coalesce(div(pg_sequence_last_value(seqrelid)::numeric - seqstart, seqincrement) + 1, 0) as draws ${sequencesFromSql}`;

const idColumnsSql = `with drawn as (${drawingColumnsSql})
  select distinct attname as column, seqrelid::regclass::text as sequence
  from pg_attribute join (table drawn union all
    select seqrelid, conrelid, own from pg_constraint, unnest(conkey, confkey) k (own, other), drawn
    where (confrelid, other) = (attrelid, attnum)) ids using (attrelid, attnum)`;

/** Undefined: the server has refused it, for example because of a lock. */
async function attempt(client: pg.Client, sql: string): Promise<Record<string, string>[] | undefined> {
  try {
    return [await client.query(briefly(sql))].flat().at(-1)?.rows;
  } catch (error) {
    if (error instanceof pg.DatabaseError) {
      return undefined;
    }
    throw error;
  }
}

async function positionsOf({ home }: Copy): Promise<Map<string, Position> | undefined> {
  const rows = await attempt(home, positionsSql);
  const read = ({ name = "", start = "", step = "", draws = "" }): [string, Position] => [
    name,
    { name, start: BigInt(start), step: BigInt(step), draws: BigInt(draws) },
  ];
  return rows && new Map(rows.map(read));
}

export class Sequences {
  readonly ids: DrawnIds;
  readonly #copies: Copies;
  /** The draws of each sequence that is ordered, when the copies were last brought into step. */
  readonly #draws = new Map<string, bigint>();

  private constructor(copies: Copies, ids: DrawnIds) {
    this.#copies = copies;
    this.ids = ids;
  }

  static async of(copies: Copies): Promise<Sequences> {
    const { rows } = await copies.plain.home.query<IdColumn>(idColumnsSql);
    const sequences = new Sequences(copies, new DrawnIds(rows));
    await sequences.align();
    return sequences;
  }

  get isEmpty(): boolean {
    return this.#draws.size === 0;
  }

  /** Advances the copies that are behind. Returns whether a statement may have given its ids to other rows on shards. */
  async align(): Promise<boolean> {
    const all = await Promise.all(copyNames.map((name) => positionsOf(this.#copies[name])));
    let isLoose = false;
    for (const { name, start, step } of all[0]?.values() ?? []) {
      const draws = all.flatMap((positions) => positions?.get(name)?.draws ?? []);
      if (draws.length < copyNames.length) {
        continue;
      }
      const before = this.#draws.get(name);
      const highest = draws.reduce((one, other) => (one > other ? one : other));
      if (before === undefined) {
        await this.#order(name);
      } else if (highest - before > 1n) {
        this.ids.add({ sequence: name, first: start + before * step, last: start + (highest - 1n) * step });
        isLoose = true;
      }
      this.#draws.set(name, highest);
      for (const [at, copy] of copyNames.entries()) {
        const lacking = highest - (draws[at] as bigint);
        if (lacking > 0n && lacking <= maxCatchUp) {
          const sql = `select count(nextval(${pg.escapeLiteral(name)})) from generate_series(1, ${lacking})`;
          await attempt(this.#copies[copy].home, sql);
        }
      }
    }
    return isLoose;
  }

  /** An unlogged sequence, or a new one with a cache, can't be ordered. Its ids then count as drawn in another order. */
  async #order(name: string): Promise<void> {
    const sql = `select quorate.set_ordered(${pg.escapeLiteral(name)}, true); select quorate.announce_shard()`;
    for (const client of this.#copies.sharded.shards.values()) {
      await attempt(client, `set local lock_timeout = '1s'; ${sql}`);
    }
  }
}
