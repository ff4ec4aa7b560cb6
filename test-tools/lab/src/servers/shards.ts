/**
 * Shards s1 (home), s2, … that are raw single servers. Their database "app" is sharded and belongs to the user "app". No
 * sidecar runs: nobody resolves transactions, or fetches blocks of sequences. Direct sessions get their shard's rows,
 * unless `settings` turns that off.
 */
import pg from "pg";
import { makeCluster, type Server } from "./cluster.ts";
import { GatewayProcesses } from "./gateway-process.ts";

/** Options of a direct session that uses sharded tables. */
export const oneShard = "-c quorate_sharding.one_shard=on";

type Teardown = { readonly teardown: (fn: () => Promise<void>) => void };

export type RawShards = {
  readonly servers: readonly Server[];
  /** What names the servers in a gateway's configuration. */
  readonly addresses: { server: { host: string; port: number }; shards: unknown[] };
  /** The first value of this query on each shard, asked past the gateway as a superuser. */
  onEach(text: string): Promise<unknown[]>;
  /** Runs this on each shard as a sidecar runs an update of the extensions: past the guards. `count`: only on the first so many. */
  updateEach(text: string, count?: number): Promise<void>;
};

export type RawShardsOptions = {
  /** Of the extension quorate_sharding. Without it, the newest. */
  readonly sqlVersion?: string;
  /** False leaves "quorate_sharding.one_shard" unset. */
  readonly asksForOneShard?: boolean;
  /** The attributes of the role "app" besides LOGIN. The default is CREATEROLE. */
  readonly role?: string;
  /** Gives home a system identifier of its own, which it needs before another server can be added as a shard. */
  readonly homeOrigin?: string;
  /** The name of the sharded database, instead of "app". */
  readonly database?: string;
};

export type ShardServerOptions = {
  readonly settings: readonly string[];
  /** The attributes of the role "app" besides LOGIN. */
  readonly role?: string | undefined;
  /** Servers of different origins have different system identifiers. Otherwise they are copies of one data directory. */
  readonly origin?: string | undefined;
  readonly database?: string;
};

/** Starts a server with the role and the database "app", which is not a shard yet. */
export async function startShardServer(
  t: Teardown,
  { settings, role = "createrole", origin, database = "app" }: ShardServerOptions,
): Promise<Server> {
  const cluster = await makeCluster({
    nodes: 1,
    settings: ["fsync = off", "max_prepared_transactions = 50", ...settings],
    ...(origin !== undefined && { origin }),
  });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql(`create role app login ${role}`);
  await server.sql(`create database ${database} owner app`, 300_000);
  return server;
}

export async function startRawShards(
  t: Teardown,
  shards: number,
  settings: readonly string[],
  { sqlVersion, asksForOneShard = true, role, homeOrigin, database = "app" }: RawShardsOptions = {},
): Promise<RawShards> {
  const all = asksForOneShard ? ["quorate_sharding.one_shard = on", ...settings] : settings;
  const names = Array.from({ length: shards }, (_, at) => `s${at + 1}`);
  const servers = await Promise.all(
    names.map((_, at) =>
      startShardServer(t, { settings: all, role, database, origin: at === 0 ? homeOrigin : undefined }),
    ),
  );
  // Their data directories are copies of one, so their identifiers may be equal.
  const identifiers = await Promise.all(
    servers.map((each) => each.value("select system_identifier from pg_control_system()")),
  );
  await Promise.all(
    servers.map(async (server, at) => {
      const admin = await server.connect("", database);
      await admin.query("create extension quorate");
      await (sqlVersion && admin.query(`create extension quorate_sharding version '${sqlVersion}'`));
      await admin.query("select quorate.init_shard($1, 's1', $2, $3)", [names[at], names, identifiers]);
      await admin.end();
    }),
  );
  const addressOf = (server: Server | undefined) => ({ host: server?.socketDirectory ?? "", port: 5432 });
  const addresses = {
    server: addressOf(servers[0]),
    shards: names.map((name, at) => ({ name, server: addressOf(servers[at]) })).slice(1),
  };
  return {
    servers,
    addresses,
    async updateEach(text, count) {
      for (const server of servers.slice(0, count)) {
        const admin = await server.connect("", "postgres");
        await admin.query(`create function pg_temp.run_in_database(oid, text) returns text
          language c strict as '$libdir/quorate', 'quorate_sql_run_in_database'`);
        await admin
          .query("select pg_temp.run_in_database(oid, $1) from pg_database where datname = $2", [
            text,
            database,
          ])
          .finally(() => admin.end());
      }
    },
    onEach: (text) =>
      Promise.all(
        servers.map(async (server) => {
          const admin = await server.connect("", database);
          const { rows } = await admin.query({ text, rowMode: "array" }).finally(() => admin.end());
          return rows[0]?.[0];
        }),
      ),
  };
}

export type Shards = RawShards & {
  /** The gateway's port. */
  readonly port: number;
  /** Connects as the user "app" through the gateway. */
  client(): Promise<pg.Client>;
  /** Connects to one shard past the gateway, by default as the superuser. */
  direct(shard: string, user?: string): Promise<pg.Client>;
  addressOf(shard: string): { readonly host: string; readonly port: number };
};

/** Starts raw shards behind a gateway that runs as a process of its own. */
export async function startShards(
  t: Teardown,
  count: number,
  settings: readonly string[] = [],
): Promise<Shards> {
  const raw = await startRawShards(t, count, settings);
  const gateways = new GatewayProcesses();
  t.teardown(async () => gateways.end());
  gateways.configure({
    listen: { host: "127.0.0.1", port: 0 },
    authentication: { method: "trust" },
    workers: 1,
    ...raw.addresses,
  });
  const { port } = await gateways.start();
  const addressOf = (shard: string) => ({
    host: raw.servers[Number(shard.slice(1)) - 1]?.socketDirectory ?? "",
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
    addressOf,
    client: () => connect({ host: "127.0.0.1", port, user: "app" }),
    direct: (shard, user = "postgres") => connect({ ...addressOf(shard), user }),
  };
}
