/** The way to the leaders of our own clusters, as the superuser. All shards are on this machine, so it is a local socket. */
import { on } from "node:events";
import { type LocalServer, localQuery, ownSession } from "@quorate/backup/local-sql.ts";
import { messageOf } from "@quorate/common";
import type { SlotAnswer, SlotQuestion } from "@quorate/config/workflow-records.ts";
import type { Server } from "./server.ts";

/**
 * The sessions continue while the leader hands over, or a switch holds the application. A leader that is replaced can
 * neither commit nor prove its reads, and a follower refuses to begin a session that may write.
 */
const options = [
  ownSession,
  "-c quorate.control=on -c transaction_read_only=off",
  "-c log_min_error_statement=panic -c log_statement=none",
].join(" ");
const askTimeoutMs = 5_000;

let questions = 0;

/** Our sidecar can reach the followers' sidecars. It always answers, or this process ends. */
async function followerLacks(cluster: string, slot: string): Promise<boolean> {
  const id = ++questions;
  if (process.send?.({ id, cluster, slot } satisfies SlotQuestion) !== undefined) {
    for await (const [answer] of on(process, "message") as AsyncIterable<[SlotAnswer]>) {
      if (answer.id === id) {
        return answer.isLacking;
      }
    }
  }
  return false;
}

/** `leader` is asked for each connection. */
export function leaderServer(cluster: string, database: string, leader: () => Promise<LocalServer>): Server {
  return {
    name: `${cluster}/${database}`,
    isOurs: true,
    followerLacks: (slot) => followerLacks(cluster, slot),
    async address() {
      const { socketDirectory: host, port } = await leader();
      return { host, port, user: "postgres", database, options };
    },
  };
}

/** The node whose quorum confirms that it leads, after it was asked. */
export function leaderAmong(shard: string, nodes: readonly LocalServer[]): Promise<LocalServer> {
  const leads = async (node: LocalServer): Promise<LocalServer> => {
    const rows = await localQuery(node, "select from quorate.status() where state = 'leader'", {
      applicationName: "quorate materializer",
      options: `${options} -c quorate.read_proof=heartbeat -c statement_timeout=${askTimeoutMs}`,
    });
    return rows.length > 0 ? node : Promise.reject(new Error("it doesn't lead"));
  };
  return Promise.any(nodes.map(leads)).catch(({ errors }: AggregateError) => {
    const why = [...new Set(errors.map(messageOf))].join("; ");
    throw new Error(`the shard ${shard} has no leader at the moment (${why}): see "quorate status"`);
  });
}
