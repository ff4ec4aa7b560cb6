/**
 * Estimates how the size and the load of a shard's sharded tables are spread over the hashes. Size counts only live rows,
 * because the files don't always shrink when rows leave.
 */

import { hashOfText } from "@quorate/sharding/internal/key-values.ts";
import type { Weighted, Weights } from "@quorate/sharding/internal/weights.ts";
import { type KeyType, keyTypes, nullKeyHash } from "@quorate/sharding/key-hash.ts";
import { keyTypesSql } from "@quorate/sharding/ranges.ts";
import type pg from "pg";
import { column } from "./sessions.ts";

const maxTables = 50;
/** The tables share these by their sizes. */
const maxPages = 2_000;
const minPagesEach = 20;
/** Of each table, so many of the heaviest keys are returned, and so many that stand for the others. */
const heavyKeys = 100;
const lightKeys = 1_000;
/** The header of a row, and its line pointer. */
const rowOverheadBytes = 28;

type Table = {
  readonly name: string;
  /** Null if the table follows a parent. */
  readonly key: string | null;
  readonly type: KeyType;
  readonly rowSize: string;
  readonly pages: number;
  readonly tableBytes: number;
  readonly bytes: number;
  readonly allBytes: number;
};

/** pg_column_size() of a column fetches no TOAST value. A virtual column would run its owner's code. */
const tablesSql = `select relation::text as name, key_type as type, bytes, "allBytes", pg_table_size(relation)::float8 as "tableBytes",
    (pg_relation_size(relation) / current_setting('block_size')::int)::float8 as pages,
    (select quote_ident(attname) from pg_attribute where (attrelid, attnum) = (relation, key)) as key,
    (select string_agg(format('coalesce(pg_column_size(%I), 0)', attname), ' + ') from pg_attribute
      where attrelid = relation and attnum > 0 and not attisdropped and attgenerated <> 'v') as "rowSize"
  from (select t.*, size::float8 as bytes, (sum(size) over ())::float8 as "allBytes"
    from quorate.tables t, pg_total_relation_size(relation) size
    where kind = 'sharded' and pg_relation_size(relation) > 0 order by size desc limit ${maxTables}) largest`;

const sampleSql = ({ name, key, rowSize }: Table): string => `
  with keys as (
    select ${key ?? "null"}::text as key, sum(${rowOverheadBytes}::bigint + ${rowSize})::float8 as bytes
    from only ${name} tablesample system ($1) group by 1),
  ranked as (
    select *, row_number() over (order by bytes desc, random()) as rank, sum(bytes) over () as total,
      count(*) over () / ${lightKeys} + 1 as step from keys)
  select key, bytes, total, (case when rank <= ${heavyKeys} then 1 else step end)::int as times
  from ranked where rank <= ${heavyKeys} or rank % step = 0`;

type Sampled = {
  readonly key: string | null;
  readonly bytes: number;
  readonly total: number;
  readonly times: number;
};

/** Indexes are taken to be as full as their table, and the smallest tables to be like the sampled ones. */
export async function weighSize(client: pg.Client): Promise<Weights> {
  const { rows: tables } = await client.query<Table>(tablesSql);
  const sampledBytes = tables.reduce((sum, { bytes }) => sum + bytes, 0);
  const keys: Weighted[] = [];
  let total = 0;
  for (const table of tables.filter(({ pages }) => pages > 0)) {
    const { type, bytes, pages, tableBytes, allBytes } = table;
    const share = Math.min(1, Math.max(minPagesEach, (maxPages * bytes) / sampledBytes) / pages);
    const scale = ((bytes / tableBytes) * (allBytes / sampledBytes)) / share;
    const { rows } = await client.query<Sampled>(sampleSql(table), [100 * share]);
    total += scale * (rows[0]?.total ?? 0);
    for (const { key: text, bytes, times } of rows) {
      const hash = text === null ? nullKeyHash : hashOfText(type, text);
      if (table.key !== null && hash !== undefined) {
        const isNamed = times === 1 && text !== null;
        keys.push({ hash, weight: scale * bytes * times, ...(isNamed && { key: { text, type } }) });
      }
    }
  }
  return { total, keys };
}

const loadSql = `select hash::float8, min(key) as key, sum(weight * microseconds) / 1000 / $1::int as weight
  from quorate.sample_keys($1::int) s join pg_database d on d.oid = s.database where datname = current_database() group by s.hash`;

type Watched = { readonly hash: number | null; readonly key: string | null; readonly weight: number };

/** The weights are busy sessions. */
export async function weighLoad(client: pg.Client, watchMs: number): Promise<Weights> {
  const used = await column(client, keyTypesSql);
  const types = keyTypes.filter((type) => used.includes(type));
  const { rows } = await client.query<Watched>(loadSql, [watchMs]);
  const keys = rows.flatMap(({ hash, key: text, weight }): Weighted[] => {
    // The sample has only the beginning of a long key, which then fits no type.
    const type = types.find((each) => text !== null && hashOfText(each, text) === hash);
    return hash === null ? [] : [{ hash, weight, ...(text !== null && type && { key: { text, type } }) }];
  });
  return { total: rows.reduce((sum, { weight }) => sum + weight, 0), keys };
}
