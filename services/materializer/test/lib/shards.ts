/** Raw shards behind a gateway, and what a mover needs to reach them. */
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { type RawShards, startRawShards } from "@quorate/lab/servers/shards.ts";
import pg from "pg";
import type { Test } from "tap";
import type { Server } from "../../src/server.ts";

export type Shards = RawShards & {
  /** Of the gateway. */
  readonly port: number;
  readonly shard: (name: string, database: string) => Server;
  /** Through the gateway. */
  client(): Promise<pg.Client>;
  /** Past the gateway. */
  direct(shard: string, user?: string): Promise<pg.Client>;
};

export async function startShards(t: Test, count: number): Promise<Shards> {
  const raw = await startRawShards(t, count, ["wal_level = logical", "max_replication_slots = 20"]);
  const gateways = new GatewayProcesses();
  t.teardown(() => gateways.end());
  gateways.configure({
    listen: { host: "127.0.0.1", port: 0 },
    authentication: { method: "trust" },
    workers: 1,
    ...raw.addresses,
  });
  const { port } = await gateways.start();
  const addressOf = (shard: string) => ({
    host: raw.servers[Number(shard.slice(1)) - 1]?.socketDirectory,
    port: 5432,
  });
  const connect = async (config: pg.ClientConfig): Promise<pg.Client> => {
    const client = new pg.Client({ database: "app", ...config });
    client.on("error", () => {});
    await client.connect();
    t.teardown(() => client.end());
    return client;
  };
  return {
    ...raw,
    port,
    shard: (name, database) => ({
      name,
      isOurs: true,
      address: async () => ({ ...addressOf(name), user: "postgres", database }),
    }),
    client: () => connect({ host: "127.0.0.1", port, user: "app" }),
    direct: (shard, user = "postgres") => connect({ ...addressOf(shard), user }),
  };
}

export async function firstValue(client: pg.Client, text: string): Promise<unknown> {
  return [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];
}
