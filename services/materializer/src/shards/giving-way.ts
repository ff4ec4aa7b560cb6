/**
 * What a workflow learns of a move that a client's schema change has ended (sql/quorate_sharding/57-giving-way.sql). As
 * a rule that happens on all shards at once. But CREATE INDEX CONCURRENTLY commits on one shard after another, and may
 * have passed home before the move began.
 */

import type { ShardName } from "@quorate/sharding/map.ts";
import type { Serving } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";

/** Only home knows the side that serves. */
export type EndedMove = Serving & { readonly id: string; readonly shards: readonly ShardName[] };

export const gaveWayNote = "A schema change has ended this automatic workflow.";

export const gaveWay = (): Error => materializerErrors.error("move_refused", gaveWayNote);

export async function endedMove(session: pg.Client, id: string): Promise<EndedMove | undefined> {
  const sql = "select id, shards, side, since::float8 from quorate.ended_moves where id = $1";
  return (await session.query<EndedMove>(sql, [id])).rows[0];
}

/** While one of these is true, a schema change is refused, because it would delete the side that doesn't serve. */
type OldSideNeeds = { readonly sidesDiffer: boolean; readonly lacksRestorePoint?: boolean };

/** Throws if this shard no longer has the move. In a switch it would then get its new range, but not the rows. */
export async function noteOldSideNeeds(session: pg.Client, id: string, needs: OldSideNeeds): Promise<void> {
  const sql = "update quorate.moves set plan = plan || $2 where id = $1";
  if ((await session.query(sql, [id, needs])).rowCount === 0) {
    throw gaveWay();
  }
}
