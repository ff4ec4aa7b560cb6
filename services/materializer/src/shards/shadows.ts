/** One shard's part of a move: the shadows of its tables, a ledger and publications. */

import type { ShardName } from "@quorate/sharding/map.ts";
import { giveWaySql } from "@quorate/sharding/sql/sharding-extension.ts";
import type { Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { type Builder, whileBuilding } from "../building.ts";
import { revocationsSql } from "../grants.ts";
import type { Turn } from "../mover.ts";
import { useOwnSettings } from "../own-settings.ts";
import { publicationOptions } from "../server.ts";
import { ledgerColumns, sqlName } from "../stream/plan.ts";
import {
  carriedTables,
  checkOf,
  keepsFiles,
  lanesOf,
  ledgerOf,
  type PlannedMove,
  publicationOf,
  shadowOf,
  sides,
} from "./move.ts";

/**
 * Begins a transaction in which no definition can change. Clients queue behind the locks that it asks for, so it gives up
 * soon. Autovacuum gives way only after `deadlock_timeout`.
 */
export const beginSql =
  "begin; select from quorate.shard for update; set local lock_timeout = '200ms'; set local deadlock_timeout = '10ms'";

const define = (session: pg.Client, sql: string) => session.query("select quorate.unguarded($1)", [sql]);

/** In a transaction of `beginSql`. It does nothing if that has been done. */
export async function makeShadows(
  session: pg.Client,
  move: PlannedMove,
  shard: ShardName,
  turn: number,
): Promise<void> {
  const { id } = move;
  await (move.givesWay && session.query(giveWaySql));
  const { rowCount } = await session.query(
    "insert into quorate.moves (id, plan, turn) values ($1, $2, $3) on conflict do nothing",
    [id, JSON.stringify(move), turn],
  );
  if (rowCount === 0) {
    return;
  }
  // Each definition updates this row. So one with an older snapshot fails, whose checks wouldn't see the move.
  await session.query("update quorate.shard set version = version");
  // A carried table may have to be copied whole later.
  const whole = { ...move, carried: [] };
  const sourcesOf = (from: Side) =>
    new Set(lanesOf(whole, from, shard).flatMap(({ tables }) => tables.map(({ source }) => sqlName(source))));
  const sources = { old: sourcesOf("old"), new: sourcesOf("new") };
  for (const table of move.tables) {
    const name = sqlName(table);
    const places = sides.map((side) => [side, { ...table[side], rows: checkOf(move, table, side, shard) }]);
    await session.query("select quorate.hold_table($1, $2, $3, $4, $5, $6)", [
      id,
      name,
      JSON.stringify(Object.fromEntries(places)),
      shadowOf(move, table, "new", shard)?.name,
      table.old.alter && shadowOf(move, table, "old", shard)?.name,
      sides.some((side) => sources[side].has(name)),
    ]);
  }
  const ledger = sqlName(ledgerOf(id));
  await define(session, `create table ${ledger} (${ledgerColumns})`);
  await define(session, await revocationsSql(session, "all", [ledger]));
  await session.query("select quorate.hide($1)", [ledger]);
  for (const side of sides) {
    const tables = [...sources[side]].map((name) => `table only ${name}`).join(", ");
    const definition = `${tables && `for ${tables}`} ${await publicationOptions(session)}`;
    await define(session, `create publication ${publicationOf(id, side)} ${definition}`);
  }
}

/**
 * In a transaction of `beginSql`. Making shadows outdates the stored descriptions of relations, and without them each
 * gateway would have the whole map built in the pause of the switch.
 */
export async function describeAgain(home: pg.Client): Promise<void> {
  if ((await home.query("select from quorate.described_sums")).rowCount === 0) {
    await define(home, "select quorate.check_definitions('{}')");
  }
}

/**
 * The tables whose triggers or replica identity a move changes, see sql/quorate_sharding/37-links.sql.
 */
export async function tablesAround(session: pg.Client, id: string): Promise<number[]> {
  return (await session.query("select quorate.tables_around($1) as ids", [id])).rows[0].ids;
}

/** To build one of these would write so much WAL that this shard might give up a stream's slot. */
export async function largeIndexes(session: pg.Client, id: string): Promise<string[]> {
  const { rows } = await session.query<{ index: string }>(
    `select i.indexrelid::regclass as index
     from quorate.held h join pg_index i on i.indrelid = h.relation, pg_size_bytes(current_setting('max_slot_wal_keep_size')) kept
     where h.move = $1 and kept >= 0 and pg_relation_size(i.indexrelid) > kept / 4`,
    [id],
  );
  return rows.map(({ index }) => index);
}

/** Adds the indexes that the copy doesn't need: those that are named, or all. A table that keeps its files needs none. */
export async function indexShadows(
  builder: Builder,
  move: PlannedMove,
  shard: ShardName,
  turn: Turn,
  only?: readonly string[],
): Promise<void> {
  const { session } = builder;
  const kept = carriedTables(move).filter((table) => keepsFiles(move, table, shard));
  const indexes = await session.query<{ index: string; shadow: string }>(
    "select i.indexrelid::regclass as index, h.shadow from quorate.held h join pg_index i on i.indrelid = h.relation " +
      "where h.move = $1 and h.shadow is not null and h.spare is null and h.relation <> all ($2::regclass[]) order by i.indexrelid",
    [move.id, kept.map(sqlName)],
  );
  await useOwnSettings(session);
  for (const { index, shadow } of indexes.rows.filter(({ index }) => only?.includes(index) ?? true)) {
    await whileBuilding(builder, `building a copy of the index ${index}`, turn, () =>
      session.query("select quorate.index_shadow($1, $2, false)", [index, shadow]),
    );
  }
}

export async function analyzeShadows(session: pg.Client, id: string): Promise<void> {
  const shadows = await session.query<{ shadow: string }>(
    "select shadow from quorate.held where move = $1 and shadow is not null",
    [id],
  );
  for (const { shadow } of shadows.rows) {
    await session.query(`analyze ${shadow}`);
  }
}
