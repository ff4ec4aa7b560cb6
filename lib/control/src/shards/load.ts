/** Measures size and load on each shard's leader. Both are bounded samples: see docs/scale-out.md. */

import { messageOf } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { openShard } from "../deployment/shard-set.ts";
import { heaviestKeys, type KeySample, type ShardLoad, type SizeSample } from "./load-view.ts";
import { leaderOf } from "./points.ts";
import { column, Sessions } from "./sessions.ts";

const maxTables = 20;
const pagesEach = 300;

/** A table that follows a parent has no key to count by. Sizes by `relpages` would miss a table that was just loaded. */
const largestSql = `select relation::text as name, a.attname as key, pg_total_relation_size(relation)::float8 as bytes,
    (pg_relation_size(relation) / current_setting('block_size')::int)::float8 as pages
  from quorate.tables t join pg_attribute a on (a.attrelid, a.attnum) = (t.relation, t.key)
  where kind = 'sharded' and pg_relation_size(relation) > 0 order by 3 desc limit ${maxTables}`;

type Table = { readonly name: string; readonly key: string; readonly bytes: number; readonly pages: number };

/** A key's part of a table's rows counts as its part of that table and its indexes. */
async function sampleSizes(client: pg.Client): Promise<SizeSample[]> {
  const samples: SizeSample[] = [];
  for (const { name, key, bytes, pages } of (await client.query<Table>(largestSql)).rows) {
    const { rows } = await client.query<SizeSample>(
      `select ${pg.escapeIdentifier(key)}::text as key, (count(*) / sum(count(*)) over ())::float8 * $1::float8 as bytes
       from only ${name} tablesample system ($2) group by 1 order by 2 desc limit 100`,
      [bytes, Math.min(100, (100 * pagesEach) / pages)],
    );
    samples.push(...rows);
  }
  return samples;
}

const keysSql = `select datname as database, min(key) as key, sum(weight) as statements, sum(weight * microseconds) as microseconds
  from quorate.sample_keys($1) s join pg_database d on d.oid = s.database group by datname, hash`;

type Watched = KeySample & { readonly database: string };

/** One session sees all databases. */
const watch = async (client: pg.Client, seconds: number): Promise<Watched[]> =>
  (await client.query<Watched>(keysSql, [seconds * 1000])).rows;

/** A table that is locked costs only the keys' sizes. */
export async function measure(
  server: LocalServer,
  shard: string,
  databases: readonly string[],
  seconds: number,
): Promise<ShardLoad[]> {
  const loads: ShardLoad[] = [];
  let watched: Watched[] | undefined;
  for (const database of databases) {
    await using sessions = new Sessions();
    const client = await sessions.open(server, database);
    await client.query(`set statement_timeout = '${seconds + 60}s'`);
    watched ??= await watch(client, seconds);
    const own = watched.filter((each) => each.database === database);
    const [bytes] = await column(client, "select pg_database_size(current_database())");
    let problem: string | null = null;
    const sizes = await sampleSizes(client).catch((error: unknown) => {
      problem = `no sizes of keys: ${messageOf(error)}`;
      return [];
    });
    const perSecond = (of: keyof Omit<KeySample, "key">) =>
      own.reduce((sum, each) => sum + each[of], 0) / seconds;
    loads.push({
      database,
      shard,
      bytes: Number(bytes),
      statementsPerSecond: perSecond("statements"),
      busySessions: perSecond("microseconds") / 1e6,
      keys: heaviestKeys(sizes, own, seconds),
      problem,
    });
  }
  return loads;
}

/** All shards at once. One that doesn't answer has only a `problem`. */
export async function measureShards(
  home: Shard,
  layouts: readonly { readonly database: string; readonly shards: readonly string[] }[],
  seconds: number,
): Promise<ShardLoad[]> {
  const measured = [...new Set(layouts.flatMap(({ shards }) => shards))].map(async (shard) => {
    const databases = layouts.filter(({ shards }) => shards.includes(shard)).map(({ database }) => database);
    try {
      return await measure((await leaderOf(await openShard(home, shard)))[1], shard, databases, seconds);
    } catch (error) {
      const unknown = { bytes: null, statementsPerSecond: null, busySessions: null, keys: [] };
      return databases.map((database) => ({ database, shard, ...unknown, problem: messageOf(error) }));
    }
  });
  return (await Promise.all(measured))
    .flat()
    .sort((one, other) => one.database.localeCompare(other.database));
}
