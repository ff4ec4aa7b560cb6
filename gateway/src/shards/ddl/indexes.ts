/**
 * Concurrent builds, which each shard commits by itself. After one that has stopped half way, IF NOT EXISTS takes the index
 * that exists, as on one server, and not what the statement says. Else the shards that lack it could build another one.
 */

import { be } from "@quorate/wire/codec.ts";
import { readErrorFields } from "@quorate/wire/errors.ts";
import { quoteIdentifier } from "@quorate/wire/quote.ts";
import { isIndexProgress } from "../../backend/extension-protocol.ts";
import { literal } from "../../backend/settings.ts";
import { failure } from "../connections/messages.ts";
import { asGateway } from "../connections/probe-line.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { Context } from "../execution/context.ts";
import type { Instead, Reply } from "../execution/reply.ts";
import { as } from "../routing/statements.ts";

/** An index is in the schema of its table. */
const definitionSql = (table: string, index: string): string =>
  `SELECT pg_catalog.pg_get_indexdef(pg_catalog.to_regclass(pg_catalog.concat(
    (pg_catalog.pg_identify_object('pg_catalog.pg_class'::pg_catalog.regclass, pg_catalog.to_regclass(${literal(table)}), 0)).schema,
    ${literal(`.${quoteIdentifier(index)}`)})))`;

async function definitionsOn(
  { names, transactions }: Pick<Context, "transactions" | "names">,
  sql: string,
): Promise<[string, string | null][]> {
  const found: [string, string | null][] = [];
  for (const shard of inOrder(names.map)) {
    const [[definition = null] = []] = await (await transactions.visit(shard)).ask(sql);
    found.push([shard, definition]);
  }
  return found;
}

/** What the shards get in the place of the client's statement. Undefined: all have the index, or none. */
export async function existingIndex({ context, work }: Reply): Promise<Instead | undefined> {
  const { if_not_exists, idxname, relation, concurrent } = as(work.statement.node, "IndexStmt") ?? {};
  if (if_not_exists !== true || idxname === undefined) {
    return undefined;
  }
  const table = [relation?.schemaname, relation?.relname].flatMap((name) =>
    name ? [quoteIdentifier(name)] : [],
  );
  const found = await definitionsOn(context, definitionSql(table.join("."), idxname));
  const having = found.filter(([, definition]) => definition !== null).map(([shard]) => shard);
  if (having.length === 0 || having.length === found.length) {
    return undefined;
  }
  const atHome = found[0]?.[1];
  if (typeof atHome !== "string" || concurrent !== true) {
    throw failure({
      code: "55000",
      message: `index "${idxname}" exists only on ${having.join(", ")}, because a concurrent build or drop has stopped half way`,
      hint: "Drop it with DROP INDEX CONCURRENTLY IF EXISTS. Then create it again.",
    });
  }
  return { text: atHome.replace(" INDEX ", " INDEX CONCURRENTLY IF NOT EXISTS ") };
}

/** The id of an index that stays invalid at home until all shards have it, see extension/src/sharding/unique/built.c. */
const unfinished = new WeakMap<Context, string>();

export function noteBuilt(context: Context, report: string): void {
  const [, id] = /^index (\d+)$/.exec(report) ?? [];
  void (id && unfinished.set(context, id));
}

/** After home's step: what makes its index valid, unless it is. */
export function takeFinishSql(context: Context): string | undefined {
  const id = unfinished.get(context);
  unfinished.delete(context);
  return id && asGateway(`SELECT quorate.finish_index(${id})`);
}

/** For the shards after home, of whose answers the client gets nothing else. */
export const onlyProgress =
  (reply: Reply) =>
  (message: Buffer): void => {
    if (message[0] === be.notice && isIndexProgress(readErrorFields(message, 0, message.length))) {
      reply.hear(message);
    }
  };
