/**
 * The switch of a move: one transaction on all shards, which home decides, by the rules of lib/sharding/src/resolve.ts. Whatever
 * is cut off, the shards' resolvers or the next turn finish it.
 */
import { isDeepStrictEqual } from "node:util";
import { barrierSql, markBarrierSql } from "@quorate/sharding/feed/index.ts";
import { parseName, stampSuffix } from "@quorate/sharding/resolve.ts";
import type { Serving, Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { SwitchOptions, Turn } from "../mover.ts";
import { sqlName } from "../stream/plan.ts";
import { clockOf, commitOverShards, finish } from "./commit.ts";
import { noteOldSideNeeds } from "./giving-way.ts";
import { changesRanges, isPlain, type PlannedMove, shadowOf, sides } from "./move.ts";
import { pauseGateways } from "./pause.ts";
import { lockPlainTables } from "./plain.ts";

/** A runner that is frozen holds up the application at most so long. */
const silence = "10s";

const transactionOf = (id: string, turn: number): string => id + turn.toString(16).padStart(20, "0");
const turnOf = (transaction: string): number => Number.parseInt(transaction.slice(-20), 16);
const sessionPrefix = (id: string): string => `quorate materializer ${id} switch `;

export const turnOver = (turn: Turn): Error =>
  materializerErrors.error("turn_over", `turn ${turn.number} of this move is over`);

/** `sessions`: one for each of the move's shards, in their order. They keep the locks until they end. */
export async function lockTables(
  sessions: readonly pg.Client[],
  move: PlannedMove,
  options: SwitchOptions,
  turn: Turn,
): Promise<void> {
  const lockSql = (tables: readonly string[], mode: string): string =>
    tables.length === 0 ? "" : `lock ${tables.map((name) => `only ${name}`).join(", ")} in ${mode} mode`;
  // Autovacuum gives way after `deadlock_timeout`. It leaves the shadows before the pause.
  await Promise.all(
    move.shards.map((shard, at) => {
      const shadows = move.tables
        .flatMap((table) => sides.flatMap((side) => shadowOf(move, table, side, shard) ?? []))
        .map(sqlName);
      return sessions[at]?.query(`
        set application_name = '${sessionPrefix(move.id)}${turn.number}'; set deadlock_timeout = '10ms';
        set idle_session_timeout = '${silence}'; set idle_in_transaction_session_timeout = '${silence}';
        begin; ${lockSql(shadows, "share update exclusive")}`);
    }),
  );
  if (isPlain(move)) {
    return lockPlainTables(sessions[0] as pg.Client, move.id, options);
  }
  await pauseGateways(sessions, options, turn.signal);
  await sessions[0]?.query("select from quorate.shard for update");
  const sql = lockSql(move.tables.map(sqlName), "access exclusive");
  await Promise.all(sessions.map((session) => session.query(sql)));
}

async function switchOn(session: pg.Client, move: PlannedMove, to: Side): Promise<void> {
  // The locks of TOAST tables, and of tables with foreign keys to altered ones, are taken only now.
  await session.query("set local lock_timeout = '1s'");
  const declarations = move.tables[0]?.[to].declarations;
  if (declarations !== undefined) {
    await session.query("select quorate.set_declarations($1)", [JSON.stringify(declarations)]);
  }
  await session.query("select quorate.switch_tables($1, $2)", [move.id, to]);
  if (changesRanges(move)) {
    const ranges = move.ranges[to];
    await session.query("select quorate.set_ranges($1, $2)", [
      ranges.map(({ shard }) => shard),
      ranges.map(({ low }) => low),
    ]);
  }
}

/** A change feed gives all changes from before the switch first, on whichever shard they were. The mark must name the new places. */
async function markBarrier(all: readonly pg.Client[]): Promise<void> {
  const [home, ...others] = all as [pg.Client, ...pg.Client[]];
  if ((await home.query(barrierSql)).rows[0].mayHaveFeeds) {
    await Promise.all(all.map((session) => session.query("set local lock_timeout = '1s'")));
    const { number } = (await home.query(markBarrierSql())).rows[0].mark;
    await Promise.all(others.map((session) => session.query(markBarrierSql(number))));
  }
}

/** Rows that a loader has written before their parents may change their shard. So each shard gets the records of all. */
async function shareAwaitedParents(sessions: readonly pg.Client[]): Promise<void> {
  const exported = await Promise.all(
    sessions.map(async (session) => {
      const { rows } = await session.query("select quorate.export_awaited_parents()::text as records");
      return { session, records: String(rows[0].records) };
    }),
  );
  for (const from of exported.filter(({ records }) => records !== "[]")) {
    const others = exported.filter((each) => each !== from);
    await Promise.all(
      others.map(({ session }) => session.query("select quorate.import_awaited_parents($1)", [from.records])),
    );
  }
}

/** In the sessions of `lockTables`. The shadows have all rows of that side. */
export async function decideSwitch(
  sessions: readonly pg.Client[],
  move: PlannedMove,
  to: Side,
  { hasRestorePoint, sidesDiffer = false }: SwitchOptions,
  turn: Turn,
): Promise<void> {
  const home = sessions[0] as pg.Client;
  const changed = await home.query(
    "update quorate.moves set side = $2, since = turn where id = $1 and turn = $3 and side <> $2",
    [move.id, to, turn.number],
  );
  if (changed.rowCount !== 1) {
    throw turnOver(turn);
  }
  if (isPlain(move)) {
    // A definition that was under way when the workflow began has passed no guard.
    await home.query("select quorate.check_premises()");
    await switchOn(home, move, to);
    await home.query("commit");
    return;
  }
  if (move.givesWay) {
    const needs = { sidesDiffer, lacksRestorePoint: to === "new" && hasRestorePoint !== true };
    await Promise.all(sessions.map((session) => noteOldSideNeeds(session, move.id, needs)));
  }
  await shareAwaitedParents(sessions);
  const transaction = { id: transactionOf(move.id, turn.number), shards: move.shards };
  // Each definition has been checked against the places that a reshard keeps.
  const changesPlaces = move.tables.some((table) => !isDeepStrictEqual(table.old, table.new));
  const last = async (session: pg.Client): Promise<void> => {
    await switchOn(session, move, to);
    if (session === home && changesPlaces) {
      await home.query("select quorate.check_places()");
    }
  };
  await commitOverShards(sessions, transaction, last, () => markBarrier(sessions));
}

/** Ends the sessions in which earlier turns have locked the tables. */
export async function endEarlierSwitches(session: pg.Client, id: string, turn: Turn): Promise<void> {
  await session.query(
    "select pg_terminate_backend(pid) from pg_stat_activity where substring(application_name from $1)::numeric < $2",
    [`^${sessionPrefix(id)}([0-9]+)$`, turn.number],
  );
}

/** Finishes what earlier turns have prepared on a shard. `serving`: as this turn has settled it, so they can't decide any more. */
export async function resolveEarlierSwitches(
  session: pg.Client,
  home: pg.Client,
  id: string,
  { since }: Serving,
  turn: Turn,
): Promise<void> {
  const { rows } = await session.query<{ gid: string }>(
    "select gid from pg_prepared_xacts where database = current_database() and starts_with(gid, $1)",
    [`quorate:${id}`],
  );
  for (const { gid } of rows) {
    const doubt = parseName(gid);
    if (doubt === undefined || turnOf(doubt.id) >= turn.number) {
      continue;
    }
    await finish(
      session,
      turnOf(doubt.id) === since
        ? `commit prepared '${gid}${stampSuffix("by", await clockOf(home))}'`
        : `rollback prepared '${gid}'`,
    );
  }
}
