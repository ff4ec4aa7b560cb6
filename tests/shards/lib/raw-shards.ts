/**
 * Shards that cost little: single servers without sidecars, and a gateway in this process. Nobody resolves transactions.
 * They can't be databases of one server, because the names of prepared transactions tell clusters apart, not databases.
 */
import { setTimeout as sleep } from "node:timers/promises";
import { createLogger } from "@quorate/common";
import { parseConfig, startGateway } from "@quorate/gateway";
import { binDirectory, type Cluster, makeCluster } from "@quorate/lab/servers/cluster.ts";
import type pg from "pg";

export type RawShards = {
  readonly config: pg.ClientConfig;
  /** How many transactions are prepared. */
  prepared(): Promise<number>;
  stop(): Promise<void>;
};

const settings = [
  "fsync = off",
  "jit = off",
  "log_min_error_statement = fatal",
  "wal_keep_size = 0",
  "max_wal_size = 128MB",
];
const blocksEveryMs = 250;

async function startServer(cluster: Cluster, role: string): Promise<pg.Client> {
  const server = cluster.node("n1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql(`create role app login ${role}`);
  await server.sql("create database app owner app", 300_000);
  const admin = await server.connect("", "app");
  await admin.query("create extension quorate");
  return admin;
}

/** In the place of the sidecars. A sequence may be dropped meanwhile. */
async function handOutBlocks([home, ...others]: readonly pg.Client[]): Promise<void> {
  for (const shard of others) {
    const wanted = "select sequence, sequence::regclass::oid::text as id, count from quorate.wanted_blocks()";
    for (const { sequence, id, count } of (await shard.query({ name: "wanted", text: wanted })).rows) {
      const block = await home?.query("select * from quorate.take_block($1, $2)", [sequence, count]);
      await shard.query("select quorate.add_block($1, $2, $3)", [
        id,
        block?.rows[0].low,
        block?.rows[0].high,
      ]);
    }
  }
}

/** `role`: more attributes of the role `app`. */
export async function startRawShards(count: number, role = ""): Promise<RawShards> {
  const names = Array.from({ length: count }, (_, at) => `s${at + 1}`);
  const bin = await binDirectory();
  const clusters = await Promise.all(names.map(() => makeCluster({ nodes: 1, settings, bin })));
  const admins = await Promise.all(clusters.map((cluster) => startServer(cluster, role)));
  const onEach = (text: string) =>
    Promise.all(admins.map(async (admin) => (await admin.query(text)).rows[0].value));
  const identifiers = await onEach("select system_identifier::text as value from pg_control_system()");
  await Promise.all(
    admins.map((admin, at) =>
      admin.query("select quorate.init_shard($1, 's1', $2, $3)", [names[at], names, identifiers]),
    ),
  );
  const [home, ...shards] = clusters.map((cluster, at) => ({
    name: names[at],
    server: { host: cluster.node("n1").socketDirectory, port: 5432 },
  }));
  const gateway = await startGateway({
    config: parseConfig({
      listen: { host: "127.0.0.1", port: 0 },
      server: home?.server,
      shards,
      workers: 1,
      authentication: { method: "trust" },
    }),
    log: createLogger({ name: "gateway", level: "warn" }),
  });
  const stopping = new AbortController();
  const blocks = (async () => {
    while (!stopping.signal.aborted) {
      await handOutBlocks(admins).catch(() => {});
      await sleep(blocksEveryMs);
    }
  })();
  return {
    config: { host: "127.0.0.1", port: gateway.port, user: "app", database: "app" },
    prepared: async () =>
      (await onEach("select count(*)::int as value from pg_prepared_xacts")).reduce(
        (sum, each) => sum + each,
      ),
    async stop() {
      stopping.abort();
      await blocks;
      await gateway.close();
      await Promise.all(clusters.map((cluster) => cluster.dispose()));
    },
  };
}
