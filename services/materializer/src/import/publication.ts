/** The publication of a side's tables. */
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { publicationOptions } from "../server.ts";
import { sqlName, type TableName } from "../stream/plan.ts";
import { column, isCopied, lacksIdentity, listed, namesWhere } from "./catalog.ts";
import { changePolitely } from "./locks.ts";

export async function unpublishedTables(
  session: pg.Client,
  publication: string,
  tables: readonly TableName[],
): Promise<string[]> {
  const sql = `select name from unnest($2::text[]) name where to_regclass(name) not in
    (select prrelid from pg_publication_rel r join pg_publication p on p.oid = r.prpubid where pubname = $1)
    or to_regclass(name) is null`;
  return column(session, sql, [publication, tables.map(sqlName)]);
}

/** Only before the streams from that side begin. They would lack the earlier changes of a table that is added later. */
export async function publish(
  session: pg.Client,
  name: string,
  tables: readonly TableName[],
  turn: Turn,
): Promise<void> {
  const keyless = await namesWhere(session, `${isCopied} and ${lacksIdentity}`);
  if (keyless.length > 0) {
    throw materializerErrors.error(
      "import_blocked",
      `${listed(keyless)} must have a primary key, or REPLICA IDENTITY FULL`,
    );
  }
  if ((await column(session, "select from pg_publication where pubname = $1", [name])).length === 0) {
    await session.query(`create publication ${name} ${await publicationOptions(session)}`);
  }
  for (const table of await unpublishedTables(session, name, tables)) {
    const sql = `alter publication ${name} add table only ${table}`;
    await changePolitely(session, { table, sql, conflicts: "^(Share|Exclusive|AccessExclusive)" }, turn);
  }
}
