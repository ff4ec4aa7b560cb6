/** A prepared transaction that nobody ends keeps its locks and stops vacuum, through restarts and leader changes. */
import pg from "pg";
import type { Facts, Failure } from "./probe.ts";

const forgottenSeconds = 900;

/** Distributed transactions of shards are left out, because the sidecars resolve those. */
const oldestSql = `select gid, database::text, count(*) over ()::int as count from pg_prepared_xacts
  where gid not like 'quorate:%' and prepared <= now() - make_interval(secs => $1) and not pg_is_in_recovery()
  order by prepared limit 1`;

export async function preparedTransactions(
  { sql }: Pick<Facts, "sql">,
  seconds = forgottenSeconds,
): Promise<Failure | null> {
  const [oldest] = await sql<{ gid: string; database: string; count: number }>(oldestSql, [seconds]);
  if (oldest === undefined) {
    return null;
  }
  const [gid, more] = [
    pg.escapeLiteral(oldest.gid),
    oldest.count > 1 ? ` (and ${oldest.count - 1} more)` : "",
  ];
  return {
    reason: `transaction ${gid}${more} has been prepared for over ${seconds / 60} minutes: it keeps its locks, and holds back vacuum`,
    mend: `Ask its transaction manager. Then, in database ${pg.escapeIdentifier(oldest.database)}: COMMIT PREPARED ${gid}; or ROLLBACK PREPARED ${gid};`,
  };
}
