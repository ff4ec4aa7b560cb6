/** Plain servers, and shards behind a gateway. Each has a database `app`, and its owner `app` with the attributes `role`. */
import { startPostgres, type TestPostgres } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import type { Databases } from "../lib/compare.ts";
import { startGrowingShards } from "../lib/raw-shards.ts";

type Build = TestPostgres["build"];

export async function withPlainServer<Result>(
  role: string,
  work: (config: pg.ClientConfig, build: Build) => Promise<Result>,
): Promise<Result> {
  const server = await startPostgres({ jit: "off", log_min_messages: "fatal", max_wal_size: "128MB" });
  try {
    await server.sql(`create role app login password 'app' ${role}; create database app owner app`);
    const config = { host: server.socket, port: server.port, user: "app", password: "app", database: "app" };
    return await work(config, server.build);
  } finally {
    await server.stop();
  }
}

export function withServers<Result>(
  shardCount: number,
  work: (servers: Databases & { readonly build: Build }) => Promise<Result>,
  role = "",
  gatewayPassword?: string,
): Promise<Result> {
  return withPlainServer(role, async (plain, build) => {
    const shards = await startGrowingShards(shardCount, role, 1, gatewayPassword);
    try {
      return await work({ sharded: shards.config, plain, build });
    } finally {
      await shards.stop();
    }
  });
}
