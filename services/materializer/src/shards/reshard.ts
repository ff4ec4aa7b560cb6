/** The workflow "reshard": all sharded tables of a database keep their keys, and the shards get other ranges (docs/scale-out.md). */

import { chooseRanges, soleShard } from "@quorate/sharding/ranges.ts";
import { giveWaySql } from "@quorate/sharding/sql/sharding-extension.ts";
import { z } from "zod";
import { materializerErrors } from "../error-codes.ts";
import type { Mover, Surroundings } from "../mover.ts";
import { keyTypesOf, rangesOf, shardsOf, tablesOf } from "./catalog.ts";
import { type Planner, shardMover } from "./mover.ts";

const names = z.array(z.string());

/** Functions that are not to be checked. */
const despite = names.optional();

const specSchema = z.strictObject({
  database: z.string(),
  /** Automatic growth sets it. */
  givesWay: z.literal(true).optional(),
  change: z.discriminatedUnion("action", [
    z.strictObject({
      action: z.literal("split"),
      shard: z.string(),
      into: names,
      at: z.array(z.int()).optional(),
      despite,
    }),
    z.strictObject({ action: z.literal("merge"), shards: names, into: z.string(), despite }),
    z.strictObject({ action: z.literal("balance"), into: names.optional(), despite }),
    z.strictObject({
      action: z.literal("isolate"),
      key: z.string(),
      keyType: z.string().optional(),
      into: z.string(),
      despite,
    }),
  ]),
});

export function reshardMover(spec: unknown, surroundings: Surroundings): Mover {
  const { database, change, givesWay } = specSchema.parse(spec);
  const planner: Planner = async (home) => {
    await (givesWay && home.query(giveWaySql));
    const before = await rangesOf(home);
    const chosen = chooseRanges(before, await shardsOf(home), change, await keyTypesOf(home));
    if ("problem" in chosen) {
      throw materializerErrors.error("move_refused", `${chosen.problem}. Cancel this workflow first.`);
    }
    await home.query("select quorate.check_reshard($1, $2)", [
      soleShard(chosen.ranges),
      change.despite ?? [],
    ]);
    const tables = (await tablesOf(home))
      .filter(({ place }) => place.kind === "sharded")
      .map(({ place, ...table }) => ({ ...table, old: place, new: place }));
    return { tables, ranges: { old: before, new: chosen.ranges }, ...(givesWay && { givesWay }) };
  };
  return shardMover(surroundings, database, planner, { needsShards: true, givesWay: givesWay === true });
}
