/** Application loads that put PostgreSQL into unusual states. Each checks its own results, and keeps nothing. */
import { messageOf } from "@quorate/common";
import { codeOf } from "./errors.ts";
import { column, type Load, mustHold, runEach, type Turn } from "./load.ts";

const multixacts: Load = {
  name: "multixacts",
  pauseMs: 1_000,
  schema: [],
  turn: async ({ client, random }) => {
    const row = `where id = ${random.below(10)}`;
    await client.query("begin");
    const [before] = await column<number>(client, "select mxid_age('1')");
    // A lock, and an update by a subtransaction, are two members.
    await client.query(
      `select from parents ${row} for share; savepoint s; update parents set visits = visits + 1 ${row}`,
    );
    await mustHold(client, `mxid_age('1') > ${before}`);
    await client.query("commit");
  },
};

const ddl: Load = {
  name: "DDL",
  pauseMs: 5_000,
  schema: [],
  tidy: (client) =>
    runEach(
      client,
      "select format('drop schema if exists %I cascade', nspname) from pg_namespace where nspname ~ '^ddl_'",
    ),
  turn: async ({ client, id }) => {
    const table = `ddl_${id}.orders`;
    for (const statement of [
      `create schema ddl_${id};
       create table ${table} (id serial primary key, amount int) partition by range (id);
       create table ${table}_all partition of ${table} default;
       insert into ${table} (amount) select generate_series(1, 100)`,
      `alter table ${table} add column note text default 'none', alter column amount type bigint`,
      `begin; truncate ${table}; rollback`,
      `create materialized view ${table}_sum as select sum(amount) from ${table}`,
      `vacuum full ${table}_all`,
    ]) {
      await client.query(statement);
    }
    await mustHold(client, `(select sum(amount) from ${table}) = 5050 and (table ${table}_sum) = 5050`);
  },
};

const concurrentIndexes: Load = {
  name: "concurrent index builds",
  pauseMs: 5_000,
  schema: ["create table if not exists indexed as select n, 0 as version from generate_series(1, 500) n"],
  // An interrupted build leaves an invalid index.
  tidy: (client) =>
    runEach(
      client,
      `select format('drop index concurrently if exists %s', indexrelid::regclass) from pg_index
        where indrelid = 'indexed'::regclass`,
    ),
  turn: async ({ client, id }) => {
    await client.query(`create index concurrently indexed_${id} on indexed (version, n)`);
    await client.query(`update indexed set version = ${id} where n % 50 = ${id % 50}`);
    await client.query(`reindex index concurrently indexed_${id}`);
    await mustHold(client, `indisvalid from pg_index where indexrelid = 'indexed_${id}'::regclass`);
  },
};

const unloggedTables: Load = {
  name: "unlogged tables",
  pauseMs: 4_000,
  schema: ["create unlogged table if not exists cache (unit int, n int, primary key (unit, n))"],
  turn: async ({ client, id }) => {
    // A leader change empties the table, but never leaves a part of a transaction.
    await mustHold(client, "not exists (select from cache group by unit having count(*) <> 200)");
    await client.query("begin");
    await client.query(id % 4 === 0 ? "truncate cache" : `delete from cache where unit < ${id - 1}`);
    await client.query(`insert into cache select ${id}, generate_series(1, 200)`);
    await mustHold(client, `count(*) = 200 from cache where unit = ${id}`);
    await client.query("commit");
  },
};

const temporaryTables: Load = {
  name: "temporary tables",
  pauseMs: 3_000,
  schema: [],
  turn: async ({ client, linger }) => {
    await client.query("create temporary table scratch as select generate_series(1, 200) as n");
    await linger(0, 2_000);
    await mustHold(client, "count(*) = 200 from scratch");
    await client.query("drop table scratch");
  },
};

const databases: Load = {
  name: "CREATE DATABASE and DROP DATABASE",
  pauseMs: 30_000,
  schema: [],
  // The sidecars look into every database, and may be doing so.
  mayFail: ["55006"],
  tidy: (client) =>
    runEach(
      client,
      "select format('drop database if exists %I', datname) from pg_database where datname ~ '^torture_'",
    ),
  turn: async ({ client, id, random, linger }) => {
    const strategy = random.pick(["wal_log", "file_copy"]);
    await client.query(`create database torture_${id} template template0 strategy ${strategy}`);
    await linger(0, 4_000);
    await client.query(`drop database torture_${id}`);
  },
};

const ourSlots = "pg_replication_slots where slot_name ~ '^torture_'";

/** Not a code of PostgreSQL, which reports a damaged record as an internal error. */
const damagedWal = "damaged WAL";
const lostSlot = "lost slot";

/**
 * A former leader keeps a slot of which its successor had no copy, until replay invalidates it. A client meets that slot
 * when the node leads again. A copy (`synced`) that has become invalid would be a fault.
 */
async function hasLostSlot(client: Turn["client"]): Promise<boolean> {
  const lost = `select slot_name from ${ourSlots} and invalidation_reason is not null and not synced`;
  return (await column(client, lost)).length > 0;
}

async function decodeOwnInsert({ client, id, random }: Turn): Promise<void> {
  const [old] = await column(client, `select slot_name from ${ourSlots}`);
  const slot = old ?? `torture_${String(id).padStart(9, "0")}`;
  if (old === undefined) {
    await client.query(`select pg_create_logical_replication_slot('${slot}', 'pgoutput', failover => true)`);
  }
  await client.query(`delete from published; insert into published values (${id})`);
  const options = "'proto_version', '1', 'publication_names', 'torture'";
  await mustHold(
    client,
    `count(*) filter (where get_byte(data, 0) = ascii('I') and position('${id}'::bytea in data) > 0) > 0
         from pg_logical_slot_get_binary_changes('${slot}', null, null, ${options})`,
  );
  if (random.chance(0.1)) {
    await client.query(`select pg_drop_replication_slot('${slot}')`);
  }
}

const logicalSlots: Load = {
  name: "logical slots",
  pauseMs: 2_000,
  schema: ["create table if not exists published (id int primary key)"],
  // A slot is lost if the next leader has no copy of it (docs/concepts/failover.md).
  mayFail: ["42704", lostSlot, damagedWal],
  tidy: (client) =>
    runEach(
      client,
      `select format('select pg_drop_replication_slot(%L)', slot_name) from ${ourSlots}
          and (invalidation_reason is not null or slot_name < (select max(slot_name) from ${ourSlots}))`,
    ),
  turn: (turn) =>
    decodeOwnInsert(turn).catch(async (error: unknown) => {
      if (codeOf(error) === "55000" && (await hasLostSlot(turn.client))) {
        throw Object.assign(new Error(messageOf(error)), { code: lostSlot });
      }
      if (!turn.isWalDamaged() || !messageOf(error).includes("incorrect resource manager data checksum")) {
        throw error;
      }
      // No slot gets past a damaged record, so its consumer has to begin again.
      await turn.client.query(`select pg_drop_replication_slot(slot_name) from ${ourSlots}`);
      throw Object.assign(new Error(messageOf(error)), { code: damagedWal });
    }),
};

export const checkpoints: Load = {
  name: "checkpoints and restartpoints",
  pauseMs: 2_500,
  schema: [],
  turn: async ({ client, onFollowers }) => {
    await client.query("checkpoint");
    await onFollowers("checkpoint");
  },
};

const changedTables = [
  "lists, accounts, parents, steps, prepared, bulk, indexed, cache, published",
  "pg_class, pg_attribute, pg_attrdef, pg_type, pg_depend, pg_index, pg_constraint, pg_namespace, pg_rewrite",
  "pg_inherits, pg_partitioned_table, pg_sequence, pg_statistic, pg_largeobject, pg_largeobject_metadata",
].join(", ");

/** Autovacuum goes by counters that each leader change resets, so it would hardly ever run. */
const vacuum: Load = {
  name: "VACUUM",
  pauseMs: 15_000,
  schema: [],
  turn: async ({ client }) => {
    await client.query(`vacuum (skip_locked) ${changedTables}`);
  },
};

export const otherLoads: readonly Load[] = [
  multixacts,
  ddl,
  concurrentIndexes,
  unloggedTables,
  temporaryTables,
  databases,
  logicalSlots,
  checkpoints,
  vacuum,
];
