/**
 * ENABLE TRIGGER ends a load without the checks of foreign keys. A row whose parent isn't on its own shard may then have one
 * on another shard, which only the gateway can find out. See extension/src/sharding/orphans/orphans.c.
 */
import type { ShardName } from "@quorate/sharding";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import { failure } from "../connections/messages.ts";
import type { Context } from "../execution/context.ts";
import { guardsFor, notEverywhere } from "../transactions/transactions.ts";

/** As `shard_check_loaded_link()` reports it. `joinSql` follows a set of the child's values, and finds their parents. */
type Link = Readonly<Record<"name" | "child" | "parent" | "orphansSql" | "joinSql", string>>;

const rowsPerFetch = 10_000;

/** Values travel as JSON in hexadecimal digits, so that the client's encoding doesn't matter. */
const rowAsHex = "pg_catalog.encode(pg_catalog.convert_to(pg_catalog.to_jsonb(c.*)::text, 'UTF8'), 'hex')";

function parentsSql(link: Link, rows: readonly string[]): string {
  const array = `pg_catalog.convert_from(pg_catalog.decode('5b${rows.join("2c")}5d', 'hex'), 'UTF8')::jsonb`;
  return `SELECT ${rowAsHex} FROM pg_catalog.jsonb_to_recordset(${array}) ${link.joinSql} LIMIT 1`;
}

/** True: that shard has rows whose parent no shard has. */
async function checkLink(
  { transactions, names }: Pick<Context, "transactions" | "names">,
  from: ShardName,
  link: Link,
): Promise<boolean> {
  const guards = { ...guardsFor(names.map.version), ...notEverywhere };
  const ask = async (shard: ShardName, sql: string): Promise<string[]> =>
    (await (await transactions.enter(shard, guards, true)).ask(sql)).map(([value]) => value ?? "");
  const fetch = (): Promise<string[]> => ask(from, `FETCH ${rowsPerFetch} FROM quorate_orphans`);
  await ask(
    from,
    `DECLARE quorate_orphans NO SCROLL CURSOR FOR SELECT ${rowAsHex} FROM (${link.orphansSql}) c`,
  );
  let hasOrphans = false;
  for (let rows = await fetch(); rows.length > 0; rows = await fetch()) {
    hasOrphans = true;
    for (const shard of names.map.keyShards.filter((each) => each !== from)) {
      const [found] = await ask(shard, parentsSql(link, rows));
      if (found !== undefined) {
        throw failure({
          code: "23503",
          message: `rows of table "${link.child}" violate foreign key constraint "${link.name}"`,
          detail: `A row with ${Buffer.from(found, "hex")} is on shard ${from}, but its parent in "${link.parent}" is on shard ${shard}.`,
          hint: "In a sharded database, a row and the row that it refers to must have equal keys. Delete the row, insert it with its parent's key, and enable the triggers again.",
        });
      }
    }
  }
  await ask(from, "CLOSE quorate_orphans");
  return hasOrphans;
}

/** After a statement of the client has run on all of its shards. */
export async function checkLoadedLinks(
  context: Pick<Context, "client" | "transactions" | "names">,
): Promise<void> {
  const warnings = new Set<string>();
  for (const { from, json } of context.transactions.current?.reports.loadedLinks.splice(0) ?? []) {
    const link = JSON.parse(json) as Link;
    if (await checkLink(context, from, link)) {
      warnings.add(
        `rows of "${link.child}" have no parent in "${link.parent}" yet: load the parents with DISABLE TRIGGER ALL too, so that their keys are compared`,
      );
    }
  }
  for (const text of warnings) {
    context.client.send(errorBytes(wireError("WARNING", "01000", text)));
  }
}
