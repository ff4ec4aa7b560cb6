/** Asks the leaders which unlogged rows their restart or replacement would lose. */
import { messageOf, sleep } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { unloggedLosses } from "@quorate/proto/coordination/unlogged.ts";
import type { Shard } from "../deployment/deployment.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { withSession } from "../nodes/cohort.ts";
import { say } from "../report.ts";
import { warnBeforeRestarts } from "./lacking-slots.ts";
import { lossNotAccepted } from "./loss-not-accepted.ts";

/** Tells whether the operation replaces or restarts this leader. */
export type Affects = (leader: string, server: LocalServer) => boolean | Promise<boolean>;

const askMs = 15_000;

async function lossesOn(shard: Shard, affects: Affects): Promise<string[]> {
  // Without a leader there are no such rows, and the operation itself says what is wrong with the nodes.
  const leader = await withSession(
    shard,
    async (session) => leaderAmong(session.statuses()),
    "as it is",
  ).catch(() => undefined);
  if (leader === undefined) {
    return [];
  }
  const ended = new AbortController();
  const place = { host: leader.host, ports: { grpc: leader.grpcPort, postgres: leader.pgPort } };
  const losses: string[] = [];
  const ask = async (server: LocalServer): Promise<string[]> =>
    (await affects(leader.node, server)) ? unloggedLosses(server, ended.signal, losses) : [];
  const late = async (): Promise<never> => {
    await sleep(askMs, ended.signal);
    throw new Error(`no answer within ${askMs / 1_000} s`);
  };
  try {
    await withSocketOf(place, (server) => Promise.race([ask(server), late()]));
  } catch (error) {
    // The operation may be the cure for a leader that answers nobody.
    say(
      `warning: can't tell whether ${leader.node} has unlogged tables that would be emptied: ${messageOf(error)}`,
    );
  } finally {
    ended.abort();
  }
  return losses.map((loss) => (shard.file.shards === undefined ? loss : `${shard.file.cluster}: ${loss}`));
}

export async function refuseLosses(shards: readonly Shard[], affects: Affects = () => true): Promise<void> {
  const losses: string[] = [];
  for (const shard of shards) {
    losses.push(...(await lossesOn(shard, affects)));
  }
  if (losses.length > 0) {
    // The same consent gives up slots, so the operator must hear of them first.
    for (const shard of shards) {
      const ids = shard.file.nodes.map(({ id }) => id);
      await withSession(shard, (session) => warnBeforeRestarts(session, ids), "as it is").catch(
        () => undefined,
      );
    }
    throw lossNotAccepted(losses, "Use SET LOGGED or TRUNCATE … RESTART IDENTITY first");
  }
}
