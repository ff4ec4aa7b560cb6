/** Ends the transaction of a shard session, whatever happens to it meanwhile. */
import { txIdle } from "@quorate/wire/codec.ts";
import type { ShardSession } from "./shard-session.ts";

/** A late cancel request, or the loss of the server, may hit a ROLLBACK. */
const maxRollbacks = 3;

export async function rollBack(shardSession: ShardSession): Promise<void> {
  shardSession.dropPutOff();
  for (let tries = 0; shardSession.status !== txIdle; tries++) {
    if (tries === maxRollbacks) {
      shardSession.turn(() => shardSession.close());
    } else {
      await shardSession.ask("ROLLBACK", true).catch(() => {});
    }
  }
}
