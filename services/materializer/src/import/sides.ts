/** The two sides of an import. Each has a schema of the import's own, with its gate and its ledger. */
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import type { Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import type { Surroundings } from "../mover.ts";
import type { Server } from "../server.ts";
import { ledgerColumns } from "../stream/plan.ts";
import { ownPrefix } from "./catalog.ts";
import { Gate } from "./gate.ts";
import { oldServer } from "./source.ts";

/** An import knows no shards. `part`: it is one of those that upgrade a sharded database together (shards.ts). */
export type ImportSurroundings = Omit<Surroundings, "shard"> & {
  readonly part?: { readonly shard: string; readonly isHome: boolean };
};

export type Import = ImportSurroundings &
  Readonly<Record<Side, { readonly server: Server; readonly gate: Gate }>> & {
    readonly spec: ImportSpec;
    /** Also the name of its publications and triggers. It needs no quotes. */
    readonly schema: string;
  };

export type Sessions = Readonly<Record<Side, pg.Client>>;

export function importOf(spec: ImportSpec, surroundings: ImportSurroundings): Import {
  const schema = `${ownPrefix}${surroundings.id}`;
  const server = oldServer(spec, surroundings.part?.shard);
  const here = spec.address === undefined ? `, as ${spec.database}` : ` at ${spec.address}/${spec.database}`;
  const moved = spec.upgradeOf
    ? "this database has been upgraded, and takes no writes here: connect to a gateway"
    : `this database has moved to Quorate${here}, and takes no writes here`;
  const isCopy = `this is a copy that takes no writes before "quorate workflow switch": the database is at ${server.name}`;
  return {
    ...surroundings,
    spec,
    schema,
    old: { server, gate: new Gate(schema, spec.source.user, moved) },
    new: { server: surroundings.own(spec.database), gate: new Gate(schema, "postgres", isCopy) },
  };
}

/** Anybody may read these tables, so that the application's pg_dump goes on working. */
export const createSideSql = (it: Import, side: Side): string =>
  `create schema ${it.schema}; ${it[side].gate.createSql(side === "old")};
   create table ${it.schema}.ledger (${ledgerColumns}); grant select on ${it.schema}.ledger to public`;
