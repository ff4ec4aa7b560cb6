/** The test is the gateway: it prepares and decides over direct connections, and stops wherever it likes. */

import { hash, randomBytes } from "node:crypto";
import { poll } from "@quorate/common";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { nameOf } from "@quorate/sharding/resolve.ts";
import pg from "pg";

export type Steps = {
  readonly name: string;
  /** For the participant. */
  readonly prepare: string;
  /** Makes the decider's part and the decision, without their commit. */
  readonly decide: string;
};

/** A table in which every shard may write any row. */
export async function createMarks(cluster: ShardedCluster): Promise<void> {
  for (const shard of cluster.names) {
    await cluster.query(
      shard,
      `begin; set local quorate.everywhere = on;
       create table marks (id int primary key); select quorate.reference_table('marks'); commit`,
    );
  }
}

export const mark = (id: number): string =>
  `set local quorate.everywhere = on; insert into marks values (${id})`;

export async function stepsOf(
  cluster: Pick<ShardedCluster, "query">,
  participant: string,
  decider: string,
  id: number,
  begunMs = Date.now(),
): Promise<Steps> {
  const identifierOf = async (shard: string): Promise<string> => {
    const [row] = await cluster.query(shard, "select system_identifier::text as id from pg_control_system()");
    return String(row?.["id"]);
  };
  const proof = randomBytes(16).toString("hex");
  const doubt = {
    id: hash("sha256", proof).slice(0, 32),
    begunMs,
    decider: await identifierOf(decider),
    participant: await identifierOf(participant),
  };
  const name = nameOf(doubt);
  return {
    name,
    prepare: `begin; ${mark(id)}; prepare transaction '${name}'`,
    decide: `begin; ${mark(id)}; select quorate.decide('${doubt.id}', ${doubt.begunMs}, '{${doubt.participant}}', '${proof}')`,
  };
}

export async function connect(cluster: ShardedCluster, name: string, database = "app"): Promise<pg.Client> {
  const shard = cluster.shard(name);
  const client = new pg.Client({ ...shard.superuser(await shard.leader(), database), options: oneShard });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

/** Returns how long it took. */
export async function untilResolved(cluster: ShardedCluster): Promise<number> {
  const startMs = performance.now();
  const none = async () => (await cluster.prepared().catch(() => ["?"])).length === 0;
  await poll(none, { what: "all prepared transactions to be finished", timeoutMs: 60_000, intervalMs: 100 });
  return performance.now() - startMs;
}

export async function shardsWithMark(cluster: ShardedCluster, id: number): Promise<string[]> {
  const rows = await Promise.all(
    cluster.names.map((shard) => cluster.query(shard, `select from marks where id = ${id}`)),
  );
  return cluster.names.filter((_, at) => rows[at]?.length === 1);
}
