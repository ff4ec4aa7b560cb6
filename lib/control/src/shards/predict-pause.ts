/** How long the switch of a move or reshard will hold the application. Each table adds to it, however few rows it has. */

import { codeOf } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import type pg from "pg";
import { column, Sessions } from "./sessions.ts";

export type PredictedPause = {
  readonly tables: number;
  readonly ms: number;
  /** What a shard needs for the switch, and what its settings promise. */
  readonly locks: number;
  readonly mostLocks: number;
};

const fixedMs = 100;
const usualMsForTable = 2;
/** With fewer tables, exchanging them is quick on any machine. */
const minTablesForTrial = 100;
const tablesInTrial = 10;
/** A switch also locks the tables, exchanges their statistics, and commits. */
const wholeToTrial = 2;
/** Finding the triggers that tables need is about this part of what a switch does when their places change. */
const triggersToPlacing = 1 / 5;
const tablesInPlacingTrial = 100;

const sampleOf = (tables: readonly string[], size: number): string[] =>
  tables.filter((_, at) => at % Math.ceil(tables.length / size) === 0);

/** Unlike a reshard, a move describes and checks its tables anew. That takes longer the more foreign keys they have. */
async function placingMs(home: pg.Client, move: string): Promise<number> {
  const { rows } = await home.query<{ id: string }>(
    `select relation::oid::text as id from quorate.held
     where move = $1 and (places->'old') - 'rows' <> (places->'new') - 'rows'`,
    [move],
  );
  const sample = sampleOf(
    rows.map(({ id }) => id),
    tablesInPlacingTrial,
  );
  if (sample.length === 0) {
    return 0;
  }
  await home.query("set jit = off");
  const [ms] = await column(
    home,
    `select 1000 * extract(epoch from clock_timestamp() - statement_timestamp()), count(w.*)
     from unnest('{${sample.join()}}'::oid[]) t, quorate.wanted_link_triggers(t) w`,
  );
  return (Number(ms) * rows.length) / sample.length / triggersToPlacing;
}

/** Does to empty copies of some tables what a switch does to all, and takes that back. */
async function tryExchanges(home: pg.Client, tables: readonly string[]): Promise<number> {
  const sample = sampleOf(tables, tablesInTrial);
  const copy = (side: string): string =>
    `quorate.add_shadow(t::regclass, format('shadow_trial_%s_%s_${side}', pg_backend_pid(), t)::name, true)::oid as ${side}`;
  await home.query("begin");
  try {
    const { rows } = await home.query(`select ${copy("one")}, ${copy("other")} from unnest($1::oid[]) t`, [
      sample,
    ]);
    const exchange = async (): Promise<number> => {
      const [ms] = await column(
        home,
        `select 1000 * extract(epoch from max(at) - statement_timestamp()) from (
           select quorate.exchange(one, other), quorate.guard_shadow(other, '{}'), clock_timestamp() as at
           from json_to_recordset('${JSON.stringify(rows)}') as pairs (one oid, other oid)) done`,
      );
      return Number(ms);
    };
    // The first one fills caches.
    await exchange();
    return (wholeToTrial * (await exchange())) / sample.length;
  } finally {
    await home.query("rollback");
  }
}

/** `move`: the id of a workflow that has begun. Without it, all sharded tables count. */
export async function predictPause(
  server: LocalServer,
  database: string,
  move?: string,
): Promise<PredictedPause> {
  await using sessions = new Sessions();
  const home = await sessions.open(server, database);
  // A table and its shadow, each with its indexes and its TOAST table. And the shadow's old and new constraint.
  const { rows } = await home.query<{ id: string; locks: number }>(
    `select c.oid::text as id,
       2 * (2 + (select count(*)::int from pg_index where indrelid = c.oid) + 2 * (c.reltoastrelid <> 0)::int) as locks
     from pg_class c where c.relkind = 'r' and c.relpersistence = 'p' and c.oid in (
       select relation from quorate.held where move = $1
       union all select relation from quorate.tables where $1 is null and kind = 'sharded')`,
    [move ?? null],
  );
  const [mostLocks] = await column(
    home,
    `select current_setting('max_locks_per_transaction')::int *
       (current_setting('max_connections')::int + current_setting('max_prepared_transactions')::int)`,
  );
  const tables = rows.map(({ id }) => id);
  const msForTable =
    tables.length < minTablesForTrial
      ? usualMsForTable
      : await tryExchanges(home, tables).catch((error: unknown) =>
          codeOf(error) === "55P03" ? usualMsForTable : Promise.reject(error),
        );
  return {
    tables: tables.length,
    ms: Math.round(
      fixedMs + msForTable * tables.length + (move === undefined ? 0 : await placingMs(home, move)),
    ),
    locks: rows.reduce((sum, { locks }) => sum + locks, 0),
    mostLocks: Number(mostLocks),
  };
}

/** Only the workflow finds out how many rows its switch carries. */
export const carryingLine =
  "if only the rows that move are copied, they add up to half of --max-pause to the pause";

export function pauseLines({ tables, ms, locks, mostLocks }: PredictedPause): string[] {
  const time = ms < 1000 ? "less than 1 s" : `about ${(ms / 1000).toFixed(1)} s`;
  const lines = [
    `the switch of ${tables} ${tables === 1 ? "table" : "tables"} will pause the database for ${time}`,
  ];
  if (locks > mostLocks) {
    lines.push(
      `it takes about ${locks} locks, and only ${mostLocks} are certain to fit: if it fails with "out of shared memory", raise max_locks_per_transaction on all shards`,
    );
  }
  return lines;
}
