/** Runs a write whose constant expressions are computed first, see lib/sharding/src/planner/constants.ts. */
import { constantsOf, errorOf, type Refusal } from "@quorate/sharding";
import { failure, noTypes } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { End } from "./context.ts";
import { askDescription } from "./descriptions.ts";
import { type RunPart, rowsOf, runInstead } from "./parts.ts";
import type { Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";

export async function runWithConstants(
  reply: Reply,
  { refusal, hasSubqueries }: { readonly refusal: Refusal; readonly hasSubqueries?: true },
  routed: Routed,
  run: RunPart,
): Promise<End> {
  const { transactions, shardSessions } = reply.context;
  const { statement, binding, text, isPart } = reply.work;
  // The parts of one statement would each get their own time.
  if (isPart === true) {
    throw failure(errorOf(refusal));
  }
  (await transactions.ensure()).needs(inOrder(routed.scope.map));
  // What is wrong with the client's text might be right in ours. Bind has described it already.
  await (binding === undefined &&
    askDescription(await transactions.visit(shardSessions.home), text, noTypes));
  const constants = constantsOf(statement, hasSubqueries === true);
  const row = await rowsOf(reply, run, { head: "", body: constants.sql }, [], routed);
  return runInstead(reply, run, constants.filled(row, routed.values?.parameters ?? []), routed);
}
