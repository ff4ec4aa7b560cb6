/**
 * Raw shards that can be added and dropped, behind a gateway in this process. A loop hands out blocks of sequences in
 * place of the sidecars, but nobody resolves transactions. The shards can't be databases of one server, because the
 * names of prepared transactions tell clusters apart, not databases.
 */
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { createLogger } from "@quorate/common";
import { gatewayKeyHash } from "@quorate/config/gateway-key.ts";
import type { Members } from "@quorate/control/shards/members.ts";
import { parseConfig, startGateway } from "@quorate/gateway";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { handOutBlocks, type Raw } from "@quorate/lab/servers/blocks.ts";
import { binDirectory, type Server } from "@quorate/lab/servers/cluster.ts";
import { startRawShards, startShardServer } from "@quorate/lab/servers/shards.ts";
import type pg from "pg";

export type GrowingShards = {
  readonly config: pg.ClientConfig;
  readonly url: string;
  /** Those that the gateway knows. Home comes first. */
  readonly names: readonly string[];
  /** For what the command line does with leaders. */
  readonly members: Members;
  /** Through the gateway. */
  sql(text: string): Promise<void>;
  /** Past the gateway, as the superuser. */
  query<Row = Record<string, unknown>>(name: string, sql: string, database?: string): Promise<Row[]>;
  /** Another server, as a sidecar would make it. The gateway learns of it. */
  start(name: string): Promise<void>;
  /** The gateway forgets it, and it is gone. */
  drop(name: string): Promise<void>;
  /** How many transactions are prepared. */
  prepared(): Promise<number>;
  stop(): Promise<void>;
};

const usualSettings = [
  "jit = off",
  "quorate_sharding.one_shard = on",
  "log_min_error_statement = fatal",
  "wal_keep_size = 0",
  "max_wal_size = 128MB",
];
const blocksEveryMs = 250;

const withAdmin = async (server: Server): Promise<Raw> => ({
  server,
  admin: await server.connect("", "app"),
});

/** `role`: more attributes of the role `app`. `gatewayPassword`: with one, the gateway signs its calls. */
export async function startGrowingShards(
  count: number,
  role = "",
  workers = 1,
  gatewayPassword?: string,
): Promise<GrowingShards> {
  const cleanUps: (() => Promise<void>)[] = [];
  const owner = { teardown: (cleanUp: () => Promise<void>) => void cleanUps.push(cleanUp) };
  const settings = [
    ...usualSettings,
    ...(gatewayPassword ? [`quorate.gateway_key_hash = '${gatewayKeyHash(gatewayPassword)}'`] : []),
  ];
  const { servers } = await startRawShards(owner, count, settings, { role, homeOrigin: "home" });
  const all = new Map(
    await Promise.all(
      servers.map(async (server, at) => [`s${at + 1}` as string, await withAdmin(server)] as const),
    ),
  );
  const onEach = (text: string) => Promise.all([...all.values()].map(({ server }) => server.value(text)));
  const rawOf = (name: string) => all.get(name) as Raw;
  const addressOf = (name: string) => ({ host: rawOf(name).server.socketDirectory, port: 5432 });
  const localOf = (name: string) => ({ socketDirectory: addressOf(name).host, port: 5432 });
  const passwordFile = path.join(addressOf("s1").host, "gateway-password");
  await (gatewayPassword && writeFile(passwordFile, gatewayPassword, { mode: 0o600 }));
  const readConfig = () =>
    parseConfig({
      listen: { host: "127.0.0.1", port: 0 },
      server: addressOf("s1"),
      shards: [...all.keys()].slice(1).map((name) => ({ name, server: addressOf(name) })),
      workers,
      authentication: { method: "trust", ...(gatewayPassword && { passwordFile }) },
    });
  const log = createLogger({ name: "gateway", level: "warn" });
  const gateway = await startGateway({ config: readConfig(), readConfig, log });
  const reload = async (): Promise<void> => {
    gateway.reload();
    await gateway.metrics(); // all workers have heard of it
  };
  const stopping = new AbortController();
  const blocks = (async () => {
    while (!stopping.signal.aborted) {
      await handOutBlocks([...all.values()]).catch(() => {});
      await sleep(blocksEveryMs);
    }
  })();
  const config = { host: "127.0.0.1", port: gateway.port, user: "app", database: "app" };
  return {
    config,
    url: `postgresql://app@127.0.0.1:${gateway.port}/app`,
    get names() {
      return [...all.keys()];
    },
    members: {
      home: localOf("s1"),
      leaderOf: async (name) => localOf(name),
      binDir: await binDirectory(),
      say: () => undefined,
    },
    sql: (text) => withClient(config, async (client) => void (await client.query(text))),
    async query(name, sql, database = "app") {
      const results = await withClient({ ...addressOf(name), user: "postgres", database }, (client) =>
        client.query(sql),
      );
      return [results].flat().at(-1)?.rows ?? [];
    },
    async start(name) {
      const added = await withAdmin(await startShardServer(owner, { settings, role }));
      await added.admin.query("create extension quorate");
      all.set(name, added);
      await reload();
    },
    async drop(name) {
      const { server } = rawOf(name);
      all.delete(name);
      await reload();
      await server.dispose();
    },
    prepared: async () =>
      (await onEach("select count(*) from pg_prepared_xacts")).reduce((sum, each) => sum + Number(each), 0),
    async stop() {
      stopping.abort();
      await blocks;
      await gateway.close();
      await Promise.all(cleanUps.map((cleanUp) => cleanUp()));
    },
  };
}
