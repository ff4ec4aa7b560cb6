/** Finds the rows that an upsert must update although they have other keys, see lib/sharding/src/texts/upserts.ts. */
import { type Conflict, type UpsertSearch, upsertOf } from "@quorate/sharding";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { noTypes } from "../connections/messages.ts";
import { isPlannedAside } from "../routing/large.ts";
import type { End } from "./context.ts";
import { askDescription } from "./descriptions.ts";
import { type RunPart, runInstead, runText } from "./parts.ts";
import type { Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";

async function searchFor({ context, work }: Reply, { scope }: Routed): Promise<UpsertSearch | undefined> {
  const { transactions, shardSessions } = context;
  const upsert =
    transactions.isInCall || isPlannedAside(work.statement) ? undefined : upsertOf(work.statement, scope);
  if (upsert === undefined) {
    return undefined;
  }
  const columns = await (await transactions.visit(shardSessions.home)).ask(upsert.columnsSql);
  return upsert.searchBy(columns.map(([name]) => name ?? ""));
}

/** Their rows stay locked. */
async function conflictsOf(
  reply: Reply,
  { sql }: UpsertSearch,
  { values }: Routed,
  run: RunPart,
): Promise<Conflict[]> {
  const conflicts: Conflict[] = [];
  await reply.context.transactions.ensure();
  await runText(reply, run, { text: sql, parameters: values?.parameters ?? [] }, [], (message) => {
    if (message[0] === be.dataRow) {
      const [positions, value = null, type] = readRow(message, 0);
      for (const at of positions?.split(" ") ?? []) {
        conflicts.push({ at: Number(at), value, type: type ?? "" });
      }
    }
  });
  return conflicts;
}

/** For an upsert with new ids. The keys have the positions of their rows in VALUES. */
export async function existingKeys(reply: Reply, routed: Routed, run: RunPart): Promise<string[]> {
  const search = await searchFor(reply, routed);
  const keys: string[] = [];
  for (const { at, value } of search === undefined ? [] : await conflictsOf(reply, search, routed, run)) {
    if (value !== null) {
      keys[at] = value;
    }
  }
  return keys;
}

/** For an upsert into a table that follows. `asWritten` runs the statement if no row conflicts, or if it is no such upsert. */
export async function runWithExistingParents(
  reply: Reply,
  routed: Routed,
  run: RunPart,
  asWritten: () => Promise<End>,
): Promise<End> {
  const { context, work } = reply;
  const search = work.isPart === true ? undefined : await searchFor(reply, routed);
  if (search?.withParents === undefined) {
    return asWritten();
  }
  // What is wrong with the client's text might be right in ours. Bind has described it already.
  if (work.binding === undefined) {
    await askDescription(await context.transactions.visit(context.shardSessions.home), work.text, noTypes);
  }
  const conflicts = await conflictsOf(reply, search, routed, run);
  if (conflicts.length === 0) {
    return asWritten();
  }
  const instead = { text: search.withParents(conflicts), parameters: routed.values?.parameters ?? [] };
  return runInstead(reply, run, instead, routed);
}
