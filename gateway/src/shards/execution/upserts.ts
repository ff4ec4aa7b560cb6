/** Finds the rows that an upsert with new ids must update, see lib/sharding/src/texts/upserts.ts. */
import { searchForUpsert } from "@quorate/sharding";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { isPlannedAside } from "../routing/large.ts";
import { type RunPart, runText } from "./parts.ts";
import type { Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";

/** By the positions in VALUES. Their rows stay locked. */
export async function existingKeys(reply: Reply, { scope, values }: Routed, run: RunPart): Promise<string[]> {
  const { transactions, shardSessions } = reply.context;
  const { statement } = reply.work;
  const search =
    transactions.isInCall || isPlannedAside(statement) ? undefined : searchForUpsert(statement, scope);
  const keys: string[] = [];
  if (
    search !== undefined &&
    (await (await transactions.visit(shardSessions.home)).ask(search.isSafeSql)).length > 0
  ) {
    await transactions.ensure();
    await runText(reply, run, { text: search.sql, parameters: values?.parameters ?? [] }, [], (message) => {
      const [position, key] = message[0] === be.dataRow ? readRow(message, 0) : [];
      if (typeof key === "string") {
        keys[Number(position)] = key;
      }
    });
  }
  return keys;
}
