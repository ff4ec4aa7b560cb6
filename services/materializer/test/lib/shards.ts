/** Shards with logical decoding, and what a mover needs to reach them. */
import { type Shards as LabShards, startShards } from "@quorate/lab/servers/shards.ts";
import type pg from "pg";
import type { Test } from "tap";
import type { Server } from "../../src/server.ts";

export type Shards = LabShards & { readonly shard: (name: string, database: string) => Server };

export async function startLogicalShards(
  t: Test,
  count: number,
  settings: readonly string[] = [],
): Promise<Shards> {
  const shards = await startShards(t, count, [
    "wal_level = logical",
    "max_replication_slots = 20",
    ...settings,
  ]);
  return {
    ...shards,
    shard: (name, database) => ({
      name,
      isOurs: true,
      address: async () => ({ ...shards.addressOf(name), user: "postgres", database }),
    }),
  };
}

export async function firstValue(client: pg.Client, text: string): Promise<unknown> {
  return [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];
}
