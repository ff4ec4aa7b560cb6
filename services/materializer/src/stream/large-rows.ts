/** Finds the row that a server can't write as text, because that has over 1 GB. PostgreSQL's error names no row, and no table. */
import { messageOf } from "@quorate/common";
import pg from "pg";
import { type Server, withSession } from "../server.ts";
import { nameList, type Table } from "./tables.ts";

type Source = Table["source"];

/** Compression can make 1 GB so small. */
const minStoredBytes = 1 << 20;
/** An update may be sent with its old row. */
const minTextBytes = 500_000_000;
const maxCandidates = 10;
const byteaType = 17;

export function isTooLarge(error: unknown): boolean {
  if (error instanceof pg.DatabaseError) {
    return (
      error.routine === "enlargeStringInfo" || error.message.startsWith("invalid memory alloc request size")
    );
  }
  return error instanceof Error && isTooLarge(error.cause);
}

async function rowIn(
  client: pg.Client,
  { name, columns, key, strings }: Source,
): Promise<string | undefined> {
  // These functions read only a value's header.
  const sizes = columns.map((column) => {
    const isPlain = column.typeId === byteaType || strings.includes(column.name);
    return `coalesce(${isPlain ? "octet_length" : "pg_column_size"}(${nameList([column])}), 0)`;
  });
  const size = ["0::int8", ...sizes].join(" + ");
  const label = key.length > 0 ? key : [{ name: "ctid" }];
  const { rows } = await client.query<{ place: string; key: string }>(
    `select t.ctid as place, left(row(${nameList(label)})::text, 200) as key from only ${name} t
     where ${size} > ${minStoredBytes} order by (${size}) + 0 desc limit ${maxCandidates}`,
  );
  for (const row of rows) {
    const sql = `select from only ${name} where ctid = $1 and octet_length(row(${nameList(columns)})::text) > ${minTextBytes}`;
    const isLarge = await client.query(sql, [row.place]).then(
      ({ rowCount }) => rowCount === 1,
      (error: unknown) => isTooLarge(error) || Promise.reject(error),
    );
    if (isLarge) {
      return `(${label.map((column) => column.name).join(", ")})=${row.key}`;
    }
  }
  return undefined;
}

/** For people, after an error for which `isTooLarge` holds. It reads those of the tables that could have such a row. */
export async function describeLargeRow(
  server: Server,
  tables: readonly Source[],
  signal: AbortSignal,
): Promise<string> {
  const limit = "exceeds PostgreSQL's limit of 1 GB for a row as text, where bytea counts twice";
  const search = async (client: pg.Client): Promise<string> => {
    await client.query("set statement_timeout = '5min'");
    const { rows } = await client.query<{ id: number }>(
      "select oid as id from pg_class where oid = any ($1) and pg_relation_size(reltoastrelid) > $2 order by pg_relation_size(oid)",
      [tables.map(({ id }) => id), minStoredBytes],
    );
    const suspects = rows.flatMap(({ id }) => tables.find((table) => table.id === id) ?? []);
    for (const table of suspects) {
      const row = await rowIn(client, table);
      if (row !== undefined) {
        return `the row ${row} of ${table.label} on ${server.name} ${limit}`;
      }
    }
    const labels = suspects.map(({ label }) => label).join(" or ") || "a table";
    return `a row of ${labels} on ${server.name}, which may have been changed since, ${limit}`;
  };
  return withSession(server, signal, search).catch(
    (error: unknown) => `a row on ${server.name} ${limit}, and the search for it failed: ${messageOf(error)}`,
  );
}
