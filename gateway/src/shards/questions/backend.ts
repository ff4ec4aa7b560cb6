/** Code on another shard asks for the session's backend, which is the one at home: see extension/src/sharding/calls/built_ins.c. */

import { txIdle } from "@quorate/wire/codec.ts";
import { Failure } from "../connections/messages.ts";
import type { Context } from "../execution/context.ts";
import { joinHome } from "../transactions/home-id.ts";
import { inTime } from "./answerer.ts";

type Asking = Pick<Context, "shardSessions" | "transactions" | "askShard">;

/** By server connection. */
const descriptions = new WeakMap<object, string>();

const longestWaitMs = 2_000;

const descriptionSql = (processId: number): string =>
  `SELECT pg_catalog.concat_ws(' ', pid, pg_catalog.host(client_addr), CASE WHEN client_addr IS NOT NULL THEN client_port END)
  FROM pg_catalog.pg_stat_get_activity(${processId})\n/* gateway */`;

async function describe(context: Asking): Promise<string | undefined> {
  const { shardSessions, transactions } = context;
  const transaction = transactions.current;
  if (shardSessions.atHand !== shardSessions.home) {
    return undefined;
  }
  // A function's query may be using home outside of the transaction.
  const isInUse = shardSessions.all.some(
    ({ shard, isBusy, status }) => shard === shardSessions.home && (isBusy || status !== txIdle),
  );
  if (transaction?.phase === "open" && (!isInUse || transaction.memberAt(shardSessions.home) !== undefined)) {
    // Otherwise a later statement of the transaction could get another connection there.
    const member = transaction.members.get(await joinHome(context, transaction));
    if (member !== undefined) {
      member.keeps = true;
    }
  }
  const server = shardSessions.homeBranch?.server;
  if (server === undefined || server.reader) {
    return server && String(server.processId);
  }
  const ask = () =>
    inTime(context.askShard(shardSessions.home, descriptionSql(server.processId)), longestWaitMs);
  const description = descriptions.get(server) ?? (await ask())[0]?.[0] ?? String(server.processId);
  descriptions.set(server, description);
  return description;
}

/**
 * Gives the process id, and for a TCP connection the client's address and port. "own": the session has no connection at
 * home, so the asker's is its only one. A tenant's audit trigger must not fail because home is down.
 */
export async function backendAtHome(context: Asking): Promise<string> {
  const description = await describe(context).catch((error: unknown) =>
    error instanceof Failure ? undefined : Promise.reject(error),
  );
  return description ?? "own";
}
