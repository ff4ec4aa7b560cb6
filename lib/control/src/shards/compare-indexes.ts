/**
 * Another lc_ctype or another major version can make an index's function return equal values for rows that differed. A
 * shard's own REINDEX finds such rows only if it has both. So we probe each shard's values on the others, as a gateway would.
 */
import { poll } from "@quorate/common";
import { computedIndexesSql } from "@quorate/config/locale.ts";
import { readProbeAnswer } from "@quorate/sharding";
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { leaderOf } from "./points.ts";
import { column, databasesOf, Sessions } from "./sessions.ts";

type Side = { readonly shard: string; readonly client: pg.Client };

type Index = { readonly name: string; readonly table: string };

/** `place`: the ctid of a row whose value the shard `other` has, too. */
type Duplicate = { readonly place: string; readonly other: string };

const indexesSql = `select indexrelid::regclass::text as name, indrelid::regclass::text as "table"
  from (${computedIndexesSql}) c join pg_index on indexrelid = c.text where quorate.lacks_key(indexrelid) order by 1`;

const openTransactionMs = 300_000;

/** The number of the question's first value that this shard has, or -1. */
function firstTaken({ shard, client }: Side, question: string): Promise<{ readonly entry: number }> {
  const sql = `set local quorate.deciding = 'probe'; select quorate.probe(array[${pg.escapeLiteral(question)}]) as answer`;
  const ask = async () => {
    const { finding } = readProbeAnswer([await client.query(sql)].flat().at(-1)?.rows[0].answer);
    return finding.kind === "taken" ? finding : finding.kind === "free" ? { entry: -1 } : undefined;
  };
  return poll<{ readonly entry: number }>(ask, {
    what: `open transactions on ${shard}`,
    timeoutMs: openTransactionMs,
    intervalMs: 100,
  });
}

async function findDuplicate(
  { client }: Side,
  others: readonly Side[],
  index: Index,
): Promise<Duplicate | undefined> {
  await client.query(`begin; declare questions no scroll cursor for
    select question, places::text[] from quorate.index_questions(${pg.escapeLiteral(index.name)})`);
  try {
    const fetch = async () =>
      (await client.query<{ question: string; places: string[] }>("fetch questions")).rows[0];
    for (let batch = await fetch(); batch !== undefined; batch = await fetch()) {
      for (const other of others) {
        const place = batch.places[(await firstTaken(other, batch.question)).entry];
        if (place !== undefined) {
          return { place, other: other.shard };
        }
      }
    }
    return undefined;
  } finally {
    await client.query("rollback");
  }
}

/** The row may have been deleted since it was read, and its value given to the other one. Then we begin again. */
async function lastingDuplicate(
  own: Side,
  others: readonly Side[],
  index: Index,
): Promise<Duplicate | undefined> {
  for (;;) {
    const found = await findDuplicate(own, others, index);
    const stillThere = `select from only ${index.table} where ctid = $1`;
    if (found === undefined || (await column(own.client, stillThere, [found.place])).length > 0) {
      return found;
    }
  }
}

async function duplicatesIn(shards: readonly Shard[], database: string): Promise<string[]> {
  await using sessions = new Sessions();
  const sides: Side[] = [];
  const found: string[] = [];
  for (const each of shards) {
    const [shard, server] = await leaderOf(each);
    if (!(await databasesOf(server)).includes(database)) {
      continue;
    }
    const own = { shard, client: await sessions.open(server, database, "-c lock_timeout=0") };
    for (const index of sides.length > 0 ? (await own.client.query<Index>(indexesSql)).rows : []) {
      say(`comparing ${index.name} of ${shard} with the other shards`);
      const duplicate = await lastingDuplicate(own, sides, index);
      if (duplicate !== undefined) {
        found.push(
          `in the database ${database}, the unique index ${index.name} now has one value on both ${duplicate.other} and ${shard}. On ${shard}, that row is: select * from ${index.table} where ctid = '${duplicate.place}'`,
        );
      }
    }
    sides.push(own);
  }
  return found;
}

/** After all shards have rebuilt their computed indexes. Without `wanted`, it compares those of all sharded databases. */
export async function compareComputedIndexes(shards: readonly Shard[], wanted?: string): Promise<void> {
  const [home] = shards;
  if (home === undefined || shards.length === 1) {
    return;
  }
  const found: string[] = [];
  for (const database of wanted === undefined ? await databasesOf((await leaderOf(home))[1]) : [wanted]) {
    found.push(...(await duplicatesIn(shards, database)));
  }
  if (found.length > 0) {
    throw cliErrors.error(
      "refused",
      `${found.join("\n")}\nChange or delete one row of each pair, and run the command again`,
    );
  }
}
