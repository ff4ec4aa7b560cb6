/** A table or a materialized view that a query fills at home, see extension/src/sharding/executor/filled.c. */
import type { Route } from "@quorate/sharding";
import type { End } from "../execution/context.ts";
import { stageFor } from "../execution/gather.ts";
import type { Instead, Reply } from "../execution/reply.ts";
import type { Routed } from "../execution/spread.ts";
import { planned } from "../routing/statements.ts";
import { runEverywhere } from "./definitions.ts";

export async function runFilled(
  reply: Reply,
  { defines, gathering }: Extract<Route, { kind: "filled" }>,
  routed: Routed,
): Promise<End> {
  const { transactions, shardSessions } = reply.context;
  const { statement, text } = reply.work;
  const transaction = await transactions.ensure();
  await transactions.awaitLeaders(gathering?.shards ?? []);
  // Unlike other definitions it reads, so REPEATABLE READ must have its snapshot first.
  const home = await transactions.enter(shardSessions.home, routed.guards);
  const atHome = async (): Promise<Instead | undefined> =>
    gathering && { text: await stageFor(reply, gathering, shardSessions.home, text, routed) };
  const end = defines
    ? await runEverywhere(reply, routed, atHome)
    : await reply.run(home, reply.request(false, await atHome()));
  if (!defines && planned(statement, routed.scope).runsCode) {
    transaction.ranCode(home);
  }
  return end;
}
