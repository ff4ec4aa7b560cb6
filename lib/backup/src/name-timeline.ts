/** Makes the control file of a new leader name its timeline, so that it can be backed up. */
import { type LocalServer, localQuery } from "@quorate/common/postgres/local-sql.ts";

/** A checkpoint may have to write all buffers. */
const checkpointTimeoutMs = 3_600_000;

/** Until its first checkpoint pg_control names the leader's former timeline, and pgBackRest refuses. */
export async function nameTimeline(postgres: LocalServer, timeline: number): Promise<void> {
  const [row] = await localQuery(postgres, "select timeline_id from pg_control_checkpoint()");
  if (Number(row?.["timeline_id"]) !== timeline) {
    await localQuery(postgres, "checkpoint", { statementTimeoutMs: checkpointTimeoutMs });
  }
}
