/** The way to the leaders of our own clusters, as the superuser. Each node is behind a local socket (shard-nodes.ts). */

import { on } from "node:events";
import { hostPort, messageOf } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type {
  DiskAnswer,
  DiskQuestion,
  SlotAnswer,
  SlotQuestion,
} from "@quorate/proto/tables/workflow-records.ts";
import type pg from "pg";
import { type Server, withSession } from "./server.ts";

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

/** Our sidecar can reach the other sidecars. It always answers, or this process ends. Undefined: there is none. */
async function askSidecar<Answer extends { readonly id: number }>(
  question: Omit<SlotQuestion, "id"> | Omit<DiskQuestion, "id">,
): Promise<Answer | undefined> {
  const id = ++questions;
  if (process.send?.({ id, ...question }) !== undefined) {
    for await (const [answer] of on(process, "message") as AsyncIterable<[Answer]>) {
      if (answer.id === id) {
        return answer;
      }
    }
  }
  return undefined;
}

async function followerLacks(cluster: string, slot: string, sidecars?: readonly string[]): Promise<boolean> {
  return (await askSidecar<SlotAnswer>({ cluster, slot, sidecars }))?.isLacking ?? false;
}

/** `leader` is asked for each connection. */
export function leaderServer(cluster: string, database: string, leader: () => Promise<LocalServer>): Server {
  return {
    name: `${cluster}/${database}`,
    isOurs: true,
    followerLacks: (slot) => followerLacks(cluster, slot),
    disks: async () => (await askSidecar<DiskAnswer>({ disksOf: cluster }))?.disks ?? [],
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

/** A step opens many sessions within this time. */
const rememberLeaderMs = 3_000;

/** Returns the servers of other shards. They share their recent searches, because each takes a login on every node. */
export function shardServers(
  nodesOf: (shard: string) => Promise<readonly LocalServer[]>,
): (shard: string, database: string) => Server {
  const found = new Map<string, { readonly leader: LocalServer; readonly atMs: number }>();
  const leaderOf = async (shard: string): Promise<LocalServer> => {
    const known = found.get(shard);
    if (known !== undefined && performance.now() - known.atMs < rememberLeaderMs) {
      return known.leader;
    }
    const leader = await leaderAmong(shard, await nodesOf(shard));
    found.set(shard, { leader, atMs: performance.now() });
    return leader;
  };
  return (shard, database) => ({
    ...leaderServer(shard, database, () => leaderOf(shard)),
    unreached: () => void found.delete(shard),
  });
}

/** The old cluster of a major upgrade, over the network. `nodes`: the superuser's way to each, and its sidecar's address. `shard`: empty without shards. */
export function formerLeader(
  name: string,
  nodes: readonly { config: pg.ClientConfig; sidecar: string }[],
  shard = "",
): Server {
  const leads = async (config: pg.ClientConfig): Promise<pg.ClientConfig> => {
    const proving = {
      ...config,
      database: "postgres",
      options: `${options} -c quorate.read_proof=heartbeat`,
    };
    const { rowCount } = await withSession(
      {
        name: hostPort(String(config.host), String(config.port)),
        isOurs: true,
        address: async () => proving,
      },
      AbortSignal.timeout(askTimeoutMs),
      (session) => session.query("select from quorate.status() where state = 'leader'"),
    );
    return rowCount === 1
      ? { ...config, options: `${options} ${config.options ?? ""}`.trim() }
      : Promise.reject(new Error("it doesn't lead"));
  };
  const find = (): Promise<pg.ClientConfig> =>
    Promise.any(nodes.map(({ config }) => leads(config))).catch(({ errors }: AggregateError) => {
      const why = [...new Set(errors.map((error: Error) => messageOf(error.cause ?? error)))].join("; ");
      throw new Error(`the old cluster has no leader at the moment (${why}): see "quorate status"`);
    });
  const sidecars = nodes.map(({ sidecar }) => sidecar);
  // A search takes a login on every node, which must not lengthen a pause.
  let leader: pg.ClientConfig | undefined;
  return {
    name,
    isOurs: true,
    isFormer: true,
    followerLacks: (slot) => followerLacks(shard, slot, sidecars),
    async address() {
      leader ??= await find();
      return leader;
    },
    unreached() {
      leader = undefined;
    },
  };
}
