/** What a pool does while its leader hands over, and new transactions wait. */
import type { Pool } from "./pool.ts";

/** What such a leader hasn't answered in this time, it probably holds. */
const takeBackMs = 40;

/**
 * Transactions that run on this leader may wait for those that have begun on another shard, so these pass. They pass in
 * groups, or else the leader might never be without one.
 */
const passEveryMs = 200;

export function whileHolding(pool: Pool, passedAtMs = pool.host.nowMs()): void {
  const { host, gate } = pool;
  host.later(takeBackMs, () => {
    if (!gate.holding) {
      return;
    }
    // Requests that came to the leader after it had begun to hold transactions wait there, and would die with it.
    for (const { holder } of pool.servers) {
      if (holder?.link.whole?.holds !== true) {
        holder?.takeBack();
      }
    }
    const nowMs = host.nowMs();
    const isTime = nowMs - passedAtMs >= passEveryMs;
    if (isTime) {
      gate.pass(nowMs);
      pool.serve();
    }
    whileHolding(pool, isTime ? nowMs : passedAtMs);
  });
}
