/**
 * What differs if the database has no shards: how a switch gets its tables, and what is left at the end. It counts as one
 * shard without a name. See extension/src/workflows/held.c.
 */
import { codeOf, sleep } from "@quorate/common";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { SwitchOptions } from "../mover.ts";

/** Less than the clients' `deadlock_timeout`, so that none of them is the one that gives way. */
const nextLockMs = 200;
const maxLooks = 10;
const betweenLooksMs = 200;

/** ALTER TABLE makes the foreign keys of a changed column again. Writers lock the referring table first. */
const lockedSql = `with own as (
    select h.relation::oid as id, a.attnum from quorate.held h
    join pg_attribute a on a.attrelid = h.relation and h.places->'new'->'conversions' ? a.attname where h.move = $1)
  select id::regclass::text as name from (
    select c.conrelid, 1 from own o join pg_constraint c on c.confrelid = o.id and o.attnum = any (c.confkey)
    union all select id, 2 from own
    union all select c.confrelid, 3 from own o join pg_constraint c on c.contype = 'f' and c.conrelid = o.id and o.attnum = any (c.conkey)
  ) needed (id, step) group by id order by min(step), pg_partition_root(id) <> id, id`;

const cancelSql = `select pg_terminate_backend(pid) from pg_stat_activity
  where backend_type = 'client backend' and application_name not like 'quorate materializer%'
    and datname = current_database() and xact_start < clock_timestamp() - $2::interval
    and pid in (select pid from pg_locks where relation = any ($1::regclass[]) and mode <> 'SIReadLock')`;

/** In the switch's transaction. The end of the session ends its tries. */
export async function lockPlainTables(
  session: pg.Client,
  id: string,
  { cancelAfterMs }: SwitchOptions,
): Promise<void> {
  let tables = (await session.query<{ name: string }>(lockedSql, [id])).rows.map(({ name }) => name);
  if (cancelAfterMs !== undefined) {
    await session.query(cancelSql, [tables, `${cancelAfterMs} ms`]);
  }
  if (tables.length > 1) {
    await session.query("lock quorate.shards in exclusive mode");
  }
  await session.query("savepoint unlocked");
  const firstRefused = async (): Promise<string | undefined> => {
    for (const [at, table] of tables.entries()) {
      try {
        await session.query(
          `set local lock_timeout = ${at === 0 ? 0 : nextLockMs}; lock only ${table} in access exclusive mode`,
        );
      } catch (error) {
        return /^(55P03|40P01)$/.test(codeOf(error) ?? "") ? table : Promise.reject(error);
      }
    }
    return undefined;
  };
  for (let refused = await firstRefused(); refused !== undefined; refused = await firstRefused()) {
    await session.query("rollback to unlocked");
    tables = [...new Set([refused, ...tables])];
  }
  await session.query("release unlocked");
}

const oldSnapshotsSql = `select format('process %s of %s', pid, usename) as what from pg_stat_activity
  where datname = current_database() and backend_type = 'client backend' and xact_start < $1 and exists (
    select from quorate.tables t
    where pg_snapshot_xmax(pg_current_snapshot())::text::numeric - t.moved_by::text::numeric <= age(backend_xmin))`;

/**
 * False: another workflow needs the extension. Waits for snapshots from before a switch, because only the extension keeps
 * them from seeing a part of a table's rows.
 */
export async function isExtensionNeedless(session: pg.Client, signal: AbortSignal): Promise<boolean> {
  const [{ now, isUsed }] = (
    await session.query('select now()::text, exists (select from quorate.moves) as "isUsed"')
  ).rows;
  for (let looks = 1; !isUsed; looks++) {
    const old = (await session.query<{ what: string }>(oldSnapshotsSql, [now])).rows.map(({ what }) => what);
    if (old.length === 0) {
      return true;
    }
    if (looks === maxLooks) {
      throw materializerErrors.error(
        "held_up",
        `it waits for transactions that may be older than the switch: ${old.join(", ")}`,
      );
    }
    await sleep(betweenLooksMs, signal);
  }
  return false;
}
