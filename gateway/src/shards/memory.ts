/** What a sharded session keeps in the gateway's memory, for the limit of ../session/memory-limit.ts. */
import { MemoryEstimate } from "../backend/memory-estimate.ts";
import type { Context } from "./execution/context.ts";
import { isLarge, type Prepared } from "./routing/statements.ts";

/** A parse tree takes about so many times the memory of its text. Of a large text, only the outline is kept. */
const treeGrowth = 16;
/** A statement's description and plans, in entries of the estimate. */
const statementEntries = 16;

/** The message that is being handled and the unnamed portal's values don't count: the next ones replace them. */
export function keptBytesOf({ prepared, portals, transactions, shardSessions }: Context): number {
  const estimate = new MemoryEstimate();
  const statements = new Set<Prepared>(prepared.values());
  for (const [name, portal] of portals) {
    estimate.add(0, 2);
    if (name !== "" && "binding" in portal) {
      estimate.add(portal.binding.values.length);
      statements.add(portal.binding.prepared);
    }
  }
  for (const { text, types } of statements) {
    estimate.add((isLarge(text) ? 2 : treeGrowth) * text.length + types.length, statementEntries);
  }
  for (const entry of transactions.current?.log ?? []) {
    estimate.add("sql" in entry ? entry.sql.length : "bytes" in entry ? entry.bytes.length : 0, 2);
  }
  for (const { session } of shardSessions.all) {
    session.estimateMemory(estimate);
  }
  return estimate.take();
}
