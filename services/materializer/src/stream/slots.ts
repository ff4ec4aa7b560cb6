/** Slots, snapshots and marks in a source's log. */
import { randomBytes } from "node:crypto";
import { poll, sleep } from "@quorate/common";
import type pg from "pg";
import { connect, majorOf, type Server, type Session } from "../server.ts";
import { formatLsn, type Lsn, parseLsn } from "./lsn.ts";

const spreadEveryMs = 100;
const markSql = "select pg_logical_emit_message(true, 'quorate', '') as lsn";

/** The name of a stream's slot, and of its rows in the ledgers. `since`: the turn that made its source serve. */
export const streamName = (id: string, since: number, index: number): string =>
  `quorate_${id}_${since}_${index}`;

/** Waits for the transactions that are open. From PostgreSQL 17 on, followers copy the slot. */
export async function createSlot(source: Session, name: string): Promise<void> {
  const more = (await majorOf(source)) >= 17 ? ", failover => true" : "";
  await source.query(`select pg_create_logical_replication_slot($1, 'pgoutput'${more})`, [name]);
}

/**
 * Waits until a change of the leader would keep a new slot. It moves the slot to the end of the log, because a follower
 * takes only a slot that needs no older rows or log than it has. False: a follower still lacks it.
 */
export async function spreadSlot(
  server: Server,
  source: Session,
  name: string,
  { maxMs, signal }: { maxMs: number; signal: AbortSignal },
): Promise<boolean> {
  const deadlineMs = performance.now() + maxMs;
  while ((await server.followerLacks?.(name)) === true) {
    if (performance.now() > deadlineMs) {
      return false;
    }
    await source.query("select pg_log_standby_snapshot()");
    await source.query("select pg_replication_slot_advance($1, $2)", [name, formatLsn(await mark(source))]);
    await sleep(spreadEveryMs, signal);
  }
  return true;
}

export const outOfWal = "is invalid: it fell more than max_slot_wal_keep_size behind";

/** Where the slot would begin at the earliest, or why it can't. */
export async function slotStart(
  source: Session,
  name: string,
): Promise<Lsn | "is gone" | "is invalid" | typeof outOfWal> {
  const { rows } = await source.query(
    `select confirmed_flush_lsn as lsn, wal_status = 'lost' or to_jsonb(s)->>'invalidation_reason' is not null as invalid,
       coalesce(to_jsonb(s)->>'invalidation_reason' = 'wal_removed', wal_status = 'lost') as "lacksWal"
     from pg_replication_slots s where slot_name = $1 and not temporary`,
    [name],
  );
  const [slot] = rows;
  if (slot === undefined) {
    return "is gone";
  }
  return slot.lacksWal ? outOfWal : slot.invalid || slot.lsn === null ? "is invalid" : parseLsn(slot.lsn);
}

const keptSql = "pg_size_bytes(current_setting('max_slot_wal_keep_size'))";

/** How much WAL the source keeps for a slot. Negative: all. */
export async function keptBytes(source: Session): Promise<number> {
  return (await source.query(`select ${keptSql}::float8 as bytes`)).rows[0].bytes;
}

/** Whether the slot holds more than this share of the WAL that the source would keep for it. */
export async function holdsMore(source: Session, name: string, share: number): Promise<boolean> {
  const { rowCount } = await source.query(
    `select from pg_replication_slots, ${keptSql} kept
     where slot_name = $1 and kept >= 0 and pg_current_wal_lsn() - restart_lsn > kept * $2::numeric`,
    [name, share],
  );
  return rowCount === 1;
}

/**
 * Lets the source forget its log before `position`, which all targets must have. Twice, because one reading of the log
 * moves `restart_lsn` only to the first place after the old position.
 */
export async function releaseLog(
  source: Session,
  name: string,
  position: Lsn,
  signal: AbortSignal,
): Promise<void> {
  await freeSlot(source, name, signal);
  for (let readings = 0; readings < 2; readings++) {
    await source.query("select pg_replication_slot_advance($1, $2)", [name, formatLsn(position)]);
  }
}

/** The source may not have noticed yet that its last reader is gone. */
export async function freeSlot(source: Session, name: string, signal: AbortSignal): Promise<void> {
  const sql =
    "select pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = $1 and active";
  await poll(async () => (await source.query(sql, [name])).rowCount === 0, {
    what: `the slot ${name} to be free`,
    timeoutMs: 30_000,
    signal,
  });
}

export async function dropSlot(source: Session, name: string, signal: AbortSignal): Promise<void> {
  await freeSlot(source, name, signal);
  await source.query(
    "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = $1",
    [name],
  );
}

/** Those of this workflow for which `isOver` says so. */
export async function dropSlots(
  source: Session,
  id: string,
  isOver: (since: number) => boolean,
  signal: AbortSignal,
): Promise<void> {
  const { rows } = await source.query(
    "select slot_name as name from pg_replication_slots where starts_with(slot_name, $1) and not temporary",
    [`quorate_${id}_`],
  );
  for (const { name } of rows) {
    if (isOver(Number(name.split("_")[2]))) {
      await dropSlot(source, name, signal);
    }
  }
}

/**
 * A place after every commit so far. It is as durable as a commit, and streams hear of it at once, because a transaction
 * of its own follows it.
 */
export async function mark(source: Session): Promise<Lsn> {
  const { rows } = await source.query(markSql);
  return parseLsn(rows[0].lsn);
}

/** How long the commit of a mark takes. The source measures it, because this process and the network may be busy. */
export async function commitTimeMs(source: Session): Promise<number> {
  const results = await source.query(
    `begin; ${markSql}; commit; select 1000 * date_part('epoch', clock_timestamp() - statement_timestamp()) as ms`,
  );
  return [results].flat().at(-1)?.rows[0].ms;
}

/** It sees exactly the transactions that commit before `lsn`. */
export type Snapshot = { readonly lsn: Lsn; readonly readers: readonly pg.Client[] };

/**
 * Transactions that the session's snapshot sees, and that still run: it has them from their commit records. A reader
 * would mark their rows as aborted for good, if pg_xact lacks them yet. PostgreSQL 17.12 waits for them, and 18.6 doesn't.
 */
const committingSql = `select from pg_locks, pg_current_snapshot() s
  where locktype = 'transactionid' and mode = 'ExclusiveLock' and age(transactionid) > age(xid(pg_snapshot_xmax(s)))
    and transactionid not in (select xid(pg_snapshot_xip(s)))`;

/** Waits for the transactions that are open. The readers end with the signal. */
export async function takeSnapshot(source: Server, readers: number, signal: AbortSignal): Promise<Snapshot> {
  const exporter = await connect(source, signal, "replication");
  const { rows } = await exporter.query(
    `CREATE_REPLICATION_SLOT quorate_snapshot_${randomBytes(6).toString("hex")} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT`,
  );
  const [{ consistent_point: lsn, snapshot_name: name }] = rows;
  const read = async (): Promise<pg.Client> => {
    const reader = await connect(source, signal);
    await reader.query(
      `begin isolation level repeatable read read only; set transaction snapshot ${reader.escapeLiteral(name)}`,
    );
    await poll(async () => (await reader.query(committingSql)).rowCount === 0, {
      what: `commits on ${source.name} to end`,
      timeoutMs: 60_000,
      signal,
    });
    return reader;
  };
  const snapshot = { lsn: parseLsn(lsn), readers: await Promise.all(Array.from({ length: readers }, read)) };
  await exporter.end();
  return snapshot;
}
