/** Removes the decisions that no shard, and no backup of a shard, can ask for any more. */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { Shards } from "./other-shards.ts";
import { type Sql, shardedDatabases } from "./sessions.ts";

/** The margin covers clocks that differ, and transactions that began long before they were prepared or backed up. */
export const marginMs = 24 * 3_600_000;

/**
 * The limit is stored in a row, so it moves in large steps. An idle shard shouldn't write, and archive a segment of
 * WAL, every minute.
 */
const stepMs = 3_600_000;
/**
 * A restored copy keeps all, until "quorate shard join" has finished the original's transactions by them. The limit never
 * goes back, and no older transaction can commit. So it only follows the rows that go, and not a clock that has jumped ahead.
 */
const forgetSql = `select quorate.forget_decisions((select coalesce(max(begun_ms) + 1, 0) from quorate.decisions where begun_ms < $1), $2)::int as removed
  from quorate.shards join quorate.shard using (name) where identifier = quorate.own_identifier()`;
/** When a backup expires, the decisions of many days go at once. Each batch is a short transaction. */
const batchRows = 10_000;
const maxBatches = 1_000;

/** `backups` is undefined if the shard makes none. */
export function neededSinceMs(
  nowMs: number,
  oldestBegunMs: number,
  backups: Pick<BackupReport, "repository" | "second"> | undefined,
): number {
  if (backups?.repository === null) {
    return 0; // it can't be seen now
  }
  const oldest = backups?.repository.oldest;
  const bySecond = backups?.second ? neededSinceMs(nowMs, oldestBegunMs, backups.second) : Infinity;
  return Math.min(nowMs, oldestBegunMs, oldest ? Date.parse(oldest.stoppedAt) : Infinity, bySecond);
}

async function isMember(sql: Sql, shard: string): Promise<boolean> {
  for (const database of await shardedDatabases(sql)) {
    if ((await sql(database, "select from quorate.shards where name = $1", [shard])).length > 0) {
      return true;
    }
  }
  return false;
}

/** Throws and removes nothing if a member has no leader: that shard may have a transaction in doubt. */
export async function forgetOldDecisions(sql: Sql, shards: Shards, nowMs: number): Promise<void> {
  const ask = (name: string) =>
    shards
      .ask([name], "doubts", {})
      .catch(async (error: unknown) =>
        (await isMember(sql, name)) ? Promise.reject(error) : { neededSinceMs: nowMs },
      );
  const replies = await Promise.all(shards.all().map(({ name }) => ask(name)));
  const neededMs = Math.min(nowMs, ...replies.map((reply) => reply.neededSinceMs)) - marginMs;
  const beforeMs = Math.floor(neededMs / stepMs) * stepMs;
  for (const database of beforeMs > 0 ? await shardedDatabases(sql) : []) {
    for (let batch = 0, removed = batchRows; removed === batchRows && batch < maxBatches; batch++) {
      const [row] = await sql<{ removed: number }>(database, forgetSql, [beforeMs, batchRows]);
      removed = row?.removed ?? 0;
    }
  }
}
