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

/** A reshard that `start` begins copies all rows, because this shard's extension seems to be older than 1.2. */
export async function withoutCarrying<T>(shard: pg.Client, start: () => Promise<T>): Promise<T> {
  const rename = (from: string, to: string) =>
    shard.query(`select quorate.unguarded('alter function quorate.${from} rename to ${to}')`);
  await rename("carry_rows", "absent");
  return start().finally(() => rename("absent", "carry_rows"));
}
