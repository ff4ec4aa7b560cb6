/** A SERIALIZABLE transaction can't reach a second shard. So it keeps to one key, whichever shard the next one is on. */
import { keysOf } from "@quorate/sharding";
import { isPlannedAside } from "./large.ts";
import { unsupported } from "./messages.ts";
import type { Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";
import { planned } from "./statements.ts";

/** Before a statement of such a transaction runs on one shard. The plan of a large one lacks its keys. */
export function checkOneKey({ context, work: { statement } }: Reply, { scope, values }: Routed): void {
  const transaction = context.transactions.current;
  if (transaction === undefined || context.names.aim !== undefined || isPlannedAside(statement)) {
    return;
  }
  const keys = keysOf(planned(statement, scope).plan, values?.parameters ?? []);
  const own = transaction.key ?? keys[0];
  if (keys.some((key) => key !== own)) {
    throw unsupported(
      "a SERIALIZABLE transaction with several keys",
      "Keep the transaction to one key. Or use REPEATABLE READ, and set quorate.snapshot to always before its first query.",
    );
  }
  transaction.key = own;
}
