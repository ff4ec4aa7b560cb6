/**
 * Copies of all shards at one point or moment become a cluster. A local restore does that before they start. On machines
 * each is restored by itself, and stays closed until "quorate shard join".
 */
import { type Ask, shardedDatabases } from "@quorate/backup/common-point.ts";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { restoredTable } from "@quorate/config/cluster-record.ts";
import { parseName } from "@quorate/sharding/resolve.ts";
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { say } from "../report.ts";
import { pointsTable } from "./point-list.ts";
import { leaderOf } from "./points.ts";

export async function finishPrepared(
  ask: Ask,
  wasCommitted: (gid: string, database: string) => boolean | Promise<boolean>,
): Promise<void> {
  for (const { gid, database } of await ask(
    "select gid, database from pg_prepared_xacts where gid like 'quorate:%'",
  )) {
    const end = (await wasCommitted(String(gid), String(database))) ? "commit" : "rollback";
    await ask(`${end} prepared ${pg.escapeLiteral(String(gid))}`, String(database));
  }
}

/**
 * It learns who the other copies are. The original's moves don't run in a copy. Their tables keep the side that served,
 * which is the same on all shards.
 */
export async function leaveOriginal(ask: Ask, identifiers: ReadonlyMap<string, string>): Promise<void> {
  const updates = [...identifiers].map(
    ([name, identifier]) =>
      `update quorate.shards set identifier = '${identifier}' where name = ${pg.escapeLiteral(name)}`,
  );
  for (const database of await shardedDatabases(ask)) {
    await ask(updates.join(";"), database);
    await ask("select quorate.end_move(id) from quorate.moves", database);
  }
  if ((await ask("select from pg_extension where extname = 'quorate_workflows'")).length > 0) {
    await ask("delete from quorate.workflow_records where kind in ('move', 'reshard', 'alter')");
  }
}

const otherShardsSql = "select name from quorate.shards union select name from quorate.shard offset 1";

/**
 * A copy whose databases have no other shard is a whole cluster. Their maps get its name and its identifier. False: it
 * is no such copy, and nothing was changed.
 */
export async function adoptOnlyShard(ask: Ask, cluster: string, identifier: string): Promise<boolean> {
  const databases = await shardedDatabases(ask);
  for (const database of databases) {
    if ((await ask(otherShardsSql, database)).length > 0) {
      return false;
    }
  }
  const name = pg.escapeLiteral(cluster);
  for (const database of databases) {
    // Without its sums, the description of the relations is made again. A backup of 0.1 lacks that table until its update.
    await ask(
      `update quorate.shards set name = ${name}; update quorate.shard set name = ${name}, home = ${name};
       update quorate.tables set place = ${name} where place is not null; update quorate.schemas set place = ${name};
       do $$ begin if to_regclass('quorate.described_sums') is not null then delete from quorate.described_sums; end if; end $$`,
      database,
    );
  }
  if (databases.length > 0) {
    await leaveOriginal(ask, new Map([[cluster, identifier]]));
  }
  return databases.length > 0;
}

/** During the restore of a machine that keeps its cluster's name. Does nothing unless that is a shard. */
export async function closeRestored(ask: Ask, point: string | undefined): Promise<void> {
  const databases = await shardedDatabases(ask);
  if (databases.length === 0) {
    return;
  }
  if (!point?.startsWith("shards-")) {
    throw cliErrors.error(
      "wrong_shard",
      'a shard needs the output of "quorate secret backup" for all shards, or --to-name with a restore point from "quorate backup list". For only its rows, choose another --cluster',
    );
  }
  await ask(`create schema if not exists quorate_cluster; drop table if exists ${pointsTable};
    create table ${restoredTable} as select ${pg.escapeLiteral(point)} as point, datname, datconnlimit
      from pg_database where datname in (${databases.map(pg.escapeLiteral)});
    ${databases.map((name) => `alter database ${pg.escapeIdentifier(name)} connection limit 0`).join(";")}`);
}

async function lookAt(shard: Shard) {
  const [name, leader] = await leaderOf(shard);
  const ask: Ask = (sql, database = "postgres") =>
    localQuery(leader, sql, { database, options: ownSession, applicationName: "quorate shard" });
  const [own] = await ask(
    `select system_identifier::text as id, to_regclass('${restoredTable}') as mark from pg_control_system()`,
  );
  const closed = own?.["mark"] === null ? [] : await ask(`select * from ${restoredTable}`);
  const known: Record<string, unknown>[] = [];
  for (const database of await shardedDatabases(ask)) {
    known.push(...(await ask("select name, identifier from quorate.shards", database)));
  }
  return { name, ask, identifier: String(own?.["id"]), closed, point: closed[0]?.["point"], known };
}

/** Home comes first. Each step ends on all shards before the next one begins, so another attempt can continue. */
export async function joinRestored(shards: readonly Shard[]): Promise<void> {
  const copies = await Promise.all(shards.map(lookAt));
  const identifiers = new Map(copies.map(({ name, identifier }) => [name, identifier]));
  const stranger = copies.find(({ point, known }) =>
    point === undefined
      ? known.length === 0 ||
        known.some(({ name, identifier }) => identifiers.get(String(name)) !== identifier)
      : point !== copies[0]?.point,
  );
  if (stranger !== undefined) {
    const points = copies.map(({ name, point = "none" }) => `${name}: ${point}`).join(", ");
    throw cliErrors.error(
      "shards_differ",
      `the shards are not copies of one restore point (${points}): restore all to the same one`,
    );
  }
  const waiting = copies.filter(({ point }) => point !== undefined).reverse();
  // No shard could decide while the point was written, so the copies have exactly the decisions before it.
  for (const { ask } of waiting) {
    await finishPrepared(ask, async (gid, database) => {
      const { id = "", decider = "" } = parseName(gid) ?? {};
      const [shard] = await ask(
        `select name from quorate.shards where identifier = ${pg.escapeLiteral(decider)}`,
        database,
      );
      const sql = `select from quorate.decisions where id = ${pg.escapeLiteral(id)} and outcome = 'committed'`;
      const rows = await copies.find(({ name }) => name === shard?.["name"])?.ask(sql, database);
      if (rows === undefined) {
        throw cliErrors.error("refused", `a person must decide ${gid} first: see "quorate status"`);
      }
      return rows.length > 0;
    });
  }
  for (const { ask } of waiting) {
    await leaveOriginal(ask, identifiers);
    betweenSteps();
  }
  for (const { name, ask, closed, point } of waiting) {
    const open = closed.map(
      ({ datname, datconnlimit }) =>
        `alter database ${pg.escapeIdentifier(String(datname))} connection limit ${datconnlimit}`,
    );
    await ask([...open, `drop table ${restoredTable}`].join(";"));
    say(`${name} is restored to ${point}`);
    betweenSteps();
  }
}
