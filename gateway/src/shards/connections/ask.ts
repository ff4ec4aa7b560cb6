/** A question to a shard that belongs to no session's transaction. */
import type { InternalResult } from "../../backend/holder.ts";
import { Job } from "../../backend/job.ts";
import type { Pool } from "../../backend/pool.ts";
import type { Transport } from "../../transport/transport.ts";
import { failure } from "./messages.ts";
import type { Row } from "./shard-session.ts";

/** Sessions may hold all connections of the pool while they wait for the answer. */
class UrgentJob extends Job {
  override get urgent(): boolean {
    return true;
  }
}

class PassingJob extends UrgentJob {
  /** No field: Job's constructor already asks the pool. */
  get passesPause(): true {
    return true;
  }
}

/** `passesPause`: only if the asker has a server connection now. Then PAUSE hasn't answered, and waits for this, too. */
export async function ask(
  transport: Transport,
  pool: Pool,
  sql: string,
  passesPause = false,
): Promise<readonly Row[]> {
  const { rows, error } = await new Promise<InternalResult>((resolve) =>
    transport.turn(() => {
      new (passesPause ? PassingJob : UrgentJob)(pool, sql, (result) => {
        transport.began();
        resolve(result);
      });
    }),
  );
  if (error !== undefined) {
    throw failure(error);
  }
  return rows;
}
