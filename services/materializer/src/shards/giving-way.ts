/**
 * What a workflow learns of a move that a client's schema change has ended (sql/quorate_sharding/57-giving-way.sql). As
 * a rule that happens on all shards at once. But CREATE INDEX CONCURRENTLY commits on one shard after another, and may
 * have passed home before the move began.
 */
import { canGiveWaySql } from "@quorate/sharding/internal/sharding-extension.ts";
import type { ShardName } from "@quorate/sharding/map.ts";
import type { Serving } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { PlannedMove } from "./move.ts";

/** Only home knows the side that serves. */
export type EndedMove = Serving & { readonly id: string; readonly shards: readonly ShardName[] };

export const gaveWayNote = "A schema change has ended this automatic workflow.";

export const gaveWay = (): Error => materializerErrors.error("move_refused", gaveWayNote);

export async function endedMove(session: pg.Client, id: string): Promise<EndedMove | undefined> {
  const sql = "select id, shards, side, since::float8 from quorate.ended_moves where id = $1";
  return (await session.query(canGiveWaySql)).rowCount === 0
    ? undefined
    : (await session.query<EndedMove>(sql, [id])).rows[0];
}

/** A switch calls this while it has its locks. A shard without the move would get its new range, but not the rows. */
export async function checkNoneEnded(sessions: readonly pg.Client[], move: PlannedMove): Promise<void> {
  const sql = "select from quorate.moves where id = $1 for share";
  const found = await Promise.all(move.givesWay ? sessions.map((each) => each.query(sql, [move.id])) : []);
  if (found.some(({ rowCount }) => rowCount === 0)) {
    throw gaveWay();
  }
}
