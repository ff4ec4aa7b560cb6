/** The kinds of workflows. */
import { importSpecSchema } from "@quorate/config/import-spec.ts";
import { importMover } from "./import/mover.ts";
import { shardsMover } from "./import/shards.ts";
import { materializeMover } from "./materialize/mover.ts";
import type { Mover, Surroundings } from "./mover.ts";
import { reshardMover } from "./shards/reshard.ts";
import { alterMover, moveMover } from "./shards/tables.ts";

/** Each function validates the workflow's spec, which is stored in the column `wish`. */
const movers: Readonly<Record<string, (spec: unknown, surroundings: Surroundings) => Mover>> = {
  alter: alterMover,
  import(spec, surroundings) {
    const parsed = importSpecSchema.parse(spec);
    return parsed.shards === undefined ? importMover(spec, surroundings) : shardsMover(parsed, surroundings);
  },
  materialize: materializeMover,
  move: moveMover,
  reshard: reshardMover,
};

export function moverOf(kind: string, spec: unknown, surroundings: Surroundings): Mover {
  const make = movers[kind];
  if (make === undefined) {
    throw new Error(`the leader's release knows no workflow of the kind "${kind}": upgrade it`);
  }
  return make(spec, surroundings);
}
