/** Hands out the blocks of sequences to raw shards, which have no sidecars. */
import type pg from "pg";
import type { Server } from "./cluster.ts";

export type Raw = { readonly server: Server; admin: pg.Client };

/** In the place of the sidecars. A sequence may be dropped meanwhile. */
export async function handOutBlocks([first, ...others]: readonly Raw[], database = "app"): Promise<void> {
  const home = first?.admin;
  for (const other of others) {
    // The database of a shard that is added is made again.
    if (other.admin.connection.stream.destroyed) {
      other.admin = await other.server.connect("", database);
    }
    const shard = other.admin;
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
