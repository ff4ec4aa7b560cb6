/** Ends the transaction of a leg, whatever happens to it meanwhile. */
import { txIdle } from "@quorate/wire/codec.ts";
import type { Leg } from "./leg.ts";

/** A late cancel request, or the loss of the server, may hit a ROLLBACK. */
const mostRollbacks = 3;

export async function rollBack(leg: Leg): Promise<void> {
  for (let tries = 0; leg.status !== txIdle; tries++) {
    if (tries === mostRollbacks) {
      leg.turn(() => leg.close());
    } else {
      await leg.ask("ROLLBACK", true).catch(() => {});
    }
  }
}
