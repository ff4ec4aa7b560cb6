/** The workflows "move" and "alter": tables get another kind, key or place, or columns of other types (docs/workflows.md). */
import { z } from "zod";
import type { Mover, Surroundings } from "../mover.ts";
import { readingConstants } from "../own-settings.ts";
import { rangesOf } from "./catalog.ts";
import { type Planner, shardMover } from "./mover.ts";

const moveSchema = z.object({ database: z.string(), tables: z.record(z.string(), z.unknown()) });
const alterSchema = z.object({
  database: z.string(),
  table: z.string(),
  changes: z.array(z.string()),
  back: z.array(z.string()).default([]),
  isOneWay: z.boolean().default(false),
});

/** `call` checks the spec, and gives its tables. The ranges stay. */
const planBy =
  (call: string, ...values: unknown[]): Planner =>
  async (home) => {
    const { rows } = await readingConstants(home, () => home.query(`select ${call} as tables`, values));
    const ranges = await rangesOf(home);
    return { tables: rows[0].tables, ranges: { old: ranges, new: ranges } };
  };

export function moveMover(spec: unknown, around: Surroundings): Mover {
  const { database, tables } = moveSchema.parse(spec);
  return shardMover(around, database, planBy("quorate.plan_move($1)", JSON.stringify(tables)));
}

export function alterMover(spec: unknown, around: Surroundings): Mover {
  const { database, table, changes, back, isOneWay } = alterSchema.parse(spec);
  return shardMover(
    around,
    database,
    planBy("quorate.plan_alter($1, $2, $3, $4)", table, changes, back, isOneWay),
    { needsShards: false },
  );
}
