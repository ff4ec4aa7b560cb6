/**
 * A unique index of one column is an id in the map, by which statements find their shard. A concurrent build or drop makes
 * no new map, so a transaction after or before it does. See extension/src/sharding/unique/built.c.
 */
import { literal, quoteName } from "../../backend/settings.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { End } from "../execution/context.ts";
import type { Reply } from "../execution/reply.ts";
import type { Routed } from "../execution/spread.ts";
import { as } from "../routing/statements.ts";
import { commit } from "../transactions/commit.ts";
import { everywhere } from "../transactions/transactions.ts";
import { runSteps } from "./definitions.ts";

/** Calls a function of the extension on all shards, in a transaction of its own, if home has a row for `wantedSql`. */
async function changeMap({ context }: Reply, routed: Routed, wantedSql: string, sql: string): Promise<void> {
  const { transactions, names, shardSessions } = context;
  if ((await (await transactions.visit(shardSessions.home)).ask(wantedSql)).length === 0) {
    return;
  }
  const transaction = await transactions.ensure();
  const shards = inOrder(routed.scope.map);
  await transactions.awaitLeaders(shards);
  for (const shard of shards) {
    await (await transactions.enter(shard, { ...routed.guards, ...everywhere }, true)).ask(sql);
  }
  names.changed(transaction, "defines");
  await commit(context);
  await context.catalog.refresh(context.pool);
}

const idOf = (names: readonly (string | undefined)[]): string =>
  `pg_catalog.to_regclass(${literal(names.flatMap((name) => (name ? [quoteName(name)] : [])).join("."))})`;

/** Only a sharded table with an index that lacks its key has this trigger. */
const idIndexesSql = (condition: string): string =>
  `SELECT 1 FROM pg_catalog.pg_index WHERE ${condition} AND indisunique AND indisvalid AND indnkeyatts = 1 AND indpred IS NULL
    AND indexprs IS NULL AND EXISTS (SELECT FROM pg_catalog.pg_trigger
      WHERE tgrelid = indrelid AND pg_catalog.starts_with(tgname, 'Quorate_ConstraintTrigger_unique')) LIMIT 1`;

/** After a concurrent build. */
async function noteIndex(reply: Reply, routed: Routed): Promise<void> {
  const { unique, relation, indexParams, whereClause } = as(reply.work.statement.node, "IndexStmt") ?? {};
  const table = idOf([relation?.schemaname, relation?.relname]);
  if (unique === true && indexParams?.length === 1 && whereClause === undefined) {
    // The index is there, so the statement has worked. Without this the map learns of it with the table's next definition.
    await changeMap(
      reply,
      routed,
      idIndexesSql(`indrelid = ${table}`),
      `SELECT quorate.note_indexes(${table})`,
    ).catch(() => reply.context.transactions.end());
  }
}

/** Before a concurrent drop, after which two rows may have one value. Returns the guards for the steps. */
async function retireIndex(reply: Reply, routed: Routed): Promise<Routed["guards"]> {
  const { objects = [], behavior } = as(reply.work.statement.node, "DropStmt") ?? {};
  const names = as(objects[0], "List")?.items?.map((each) => as(each, "String")?.sval);
  if (names === undefined || objects.length > 1 || behavior === "DROP_CASCADE") {
    return routed.guards;
  }
  const index = idOf(names);
  await changeMap(
    reply,
    routed,
    idIndexesSql(`indexrelid = ${index}`),
    `SELECT quorate.retire_index(${index})`,
  );
  return { ...routed.guards, "quorate.map": (await reply.context.names.scope(false)).map.version };
}

export async function runStepsWithIds(reply: Reply, routed: Routed): Promise<End> {
  if (reply.context.transactions.current !== undefined) {
    return runSteps(reply, routed);
  }
  const end = await runSteps(reply, { ...routed, guards: await retireIndex(reply, routed) });
  await noteIndex(reply, routed);
  return end;
}
