/** What home says about a sharded database. */
import { isShardedSql } from "@quorate/config/sharding-extension.ts";
import type { KeyRange, ShardName } from "@quorate/sharding/map.ts";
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
  const sql = "select low::float8, name as shard from quorate.shards where low is not null order by 1";
  return (await home.query<KeyRange>(sql)).rows;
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
