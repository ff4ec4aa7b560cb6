/**
 * A client's own nextval() draws at home, above the blocks of the other shards. So each of those drops its blocks before
 * the session next writes there, and the ids of one key still rise. See rising-ids.ts for the other forms.
 */
import type { Parameter, Route, ShardName } from "@quorate/sharding";
import type { Node } from "libpg-query";
import { literal } from "../../backend/settings.ts";
import { as, callsIn, kindOf, type Parsed, type Planned } from "../routing/statements.ts";
import type { Context } from "./context.ts";

/** Stands for all sequences. No name is empty. */
const unknown = "";
/** With more names, all sequences are meant. */
const maxNames = 100;

/** It may draw from a shard's blocks. */
export const mayDraw = ({ node, text }: Parsed, { runsCode }: Planned): boolean =>
  runsCode || kindOf(node) !== "SelectStmt" || /\b(insert|update|delete|merge|next_id)\b/i.test(text);

/** Of the sequence that an argument of nextval() means, or of its table. Without the schema. */
function nameIn(node: Node | undefined, parameters: readonly Parameter[]): string {
  const [cast, call] = [as(node, "TypeCast"), as(node, "FuncCall")];
  if (cast !== undefined || as(call?.funcname?.at(-1), "String")?.sval === "pg_get_serial_sequence") {
    return nameIn(cast?.arg ?? call?.args?.[0], parameters);
  }
  const { binary, bytes } = parameters[(as(node, "ParamRef")?.number ?? 0) - 1] ?? {};
  const text = as(node, "A_Const")?.sval?.sval ?? (bytes && !binary ? Buffer.from(bytes).toString() : "");
  const [, quoted, plain] = /(?:^|\.)(?:"([ !#-~]{1,63})"|([a-z_][\w$]{0,62}))$/i.exec(text) ?? [];
  return quoted ?? plain?.toLowerCase() ?? unknown;
}

function dropSql(names: ReadonlySet<string>): string {
  const named = `SELECT oid FROM pg_catalog.pg_class WHERE relname IN (${[...names].map(literal)})`;
  const owned = `SELECT objid FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass AND refobjid IN (${named})`;
  return `SELECT quorate.drop_blocks(seqrelid) FROM pg_catalog.pg_sequence
    WHERE ${names.has(unknown) ? "" : `seqrelid IN (${named} UNION ALL ${owned}) AND`}
      pg_catalog.has_sequence_privilege(seqrelid, 'USAGE, UPDATE')`;
}

/** Undefined: any of them. */
function shardsOfRoute(way: Route): readonly unknown[] | undefined {
  switch (way.kind) {
    case "place":
      return [way.at];
    case "rows":
    case "each":
    case "gather":
      return way.shards.every((shard) => typeof shard === "string") ? way.shards : undefined;
    case "lines":
    case "filled lines":
    case "computed":
      return undefined;
    default:
      return [];
  }
}

export class FetchedIds {
  /** For each shard, the names of the sequences whose blocks it is yet to drop. */
  readonly #owed = new Map<ShardName, Set<string>>();

  get areOwed(): boolean {
    return this.#owed.size > 0;
  }

  isOwedBy(shard: ShardName): boolean {
    return this.areOwed && this.#owed.has(shard);
  }

  /** Before a statement that may call nextval(). */
  note(
    { names: { map } }: Pick<Context, "names">,
    statement: Parsed,
    parameters: readonly Parameter[],
  ): void {
    const names = callsIn(statement.node)
      .filter(({ name }) => name === "nextval")
      .map(({ args }) => nameIn(args[0], parameters));
    for (const { name: shard } of names.length > 0 ? map.shards : []) {
      const owed = new Set([...(this.#owed.get(shard) ?? []), ...names]);
      if (shard !== map.home) {
        this.#owed.set(shard, owed.size > maxNames ? new Set([unknown]) : owed);
      }
    }
  }

  /** Before a statement that may draw. It isn't part of the transaction, which may have to stay on one shard. */
  async settle(context: Context, way: Route): Promise<void> {
    const shards = shardsOfRoute(way);
    for (const [shard, names] of this.#owed) {
      if (shards?.includes(shard) ?? context.names.map.shards.some(({ name }) => name === shard)) {
        await context.askShard(shard, dropSql(names));
        this.#owed.delete(shard);
      }
    }
  }
}
