/** What home says about a sharded database. */

import type { KeyType } from "@quorate/sharding/key-hash.ts";
import type { KeyRange, ShardName } from "@quorate/sharding/map.ts";
import { keyTypesSql, rangesSql } from "@quorate/sharding/ranges.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import type pg from "pg";
import type { TableName } from "../stream/plan.ts";
import type { Place } from "./move.ts";

export type PlacedTable = TableName & { readonly isLeaf: boolean; readonly place: Place };

export async function tablesOf(home: pg.Client): Promise<PlacedTable[]> {
  const { rows } = await home.query<PlacedTable>(`
    select nspname as schema, relname as name, relkind = 'r' as "isLeaf", quorate.place_of(oid) as place
    from quorate.user_relations where relkind in ('r', 'p') order by 1, 2`);
  return rows;
}

export async function rangesOf(home: pg.Client): Promise<KeyRange[]> {
  return (await home.query<KeyRange>(rangesSql)).rows;
}

export async function keyTypesOf(home: pg.Client): Promise<KeyType[]> {
  return (await home.query<{ key_type: KeyType }>(keyTypesSql)).rows.map(({ key_type }) => key_type);
}

/** Home comes first. */
export async function shardsOf(home: pg.Client): Promise<ShardName[]> {
  const sql = "select s.name from quorate.shards s, quorate.shard h order by s.name <> h.home, s.name";
  return (await home.query<{ name: ShardName }>(sql)).rows.map(({ name }) => name);
}

export async function isSharded(session: pg.Client): Promise<boolean> {
  const { rowCount } = await session.query(isShardedSql);
  return rowCount === 1;
}
