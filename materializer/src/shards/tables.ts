/** The workflow "move": tables get another kind, key or place (docs/moving.md). */
import { z } from "zod";
import type { Mover, Surroundings } from "../mover.ts";
import { rangesOf } from "./catalog.ts";
import { shardMover } from "./mover.ts";

/** `tables`: by their names in SQL. quorate.plan_move() checks them. */
const wishSchema = z.object({ database: z.string(), tables: z.record(z.string(), z.unknown()) });

export function moveMover(wish: unknown, around: Surroundings): Mover {
  const { database, tables } = wishSchema.parse(wish);
  return shardMover(around, database, async (home) => {
    const { rows } = await home.query("select quorate.plan_move($1) as tables", [JSON.stringify(tables)]);
    const ranges = await rangesOf(home);
    return { tables: rows[0].tables, ranges: { old: ranges, new: ranges } };
  });
}
