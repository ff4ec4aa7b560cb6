/** Finds a cursor that a function has opened. The gateway has seen no DECLARE for it, so it asks the shards. */
import { literal } from "../../backend/settings.ts";
import { unsupported } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Context } from "./context.ts";

/** Undefined: no shard has it, or the transaction has used only one. */
export async function holderOfCursor(
  { transactions }: Pick<Context, "transactions">,
  name: string,
): Promise<ShardSession | undefined> {
  const workers = transactions.current?.workers ?? [];
  const sql = `SELECT 1 FROM pg_catalog.pg_cursor() c WHERE c.name OPERATOR(pg_catalog.=) ${literal(name)}`;
  const holders: ShardSession[] = [];
  for (const worker of workers.length > 1 ? workers : []) {
    if ((await worker.ask(sql)).length > 0) {
      holders.push(worker);
    }
  }
  if (holders.length > 1) {
    throw unsupported(
      `using the name "${name}" for cursors of functions on several shards`,
      "Give each cursor a name of its own before the function opens it.",
    );
  }
  return holders[0];
}
