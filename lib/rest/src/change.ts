/** `INSERT` and `UPDATE` from the rows of a body. */
import { type BodyRow, rowsOf, unevenKeys, valueSql } from "./body.ts";
import type { Context } from "./context.ts";
import { Refusal } from "./errors.ts";
import type { Column, Table } from "./schema.ts";
import { mostParameters, type Parameters, qualified, quote, tooManyValues } from "./sql.ts";

export type Payload = { rows: BodyRow[]; columns: Column[]; usesDefaults: boolean };

export function payloadOf({ request, query, preferences }: Context, table: Table): Payload {
  const rows = rowsOf(request);
  const names = query.columns ?? [...(rows[0]?.keys() ?? [])];
  if (
    query.columns === undefined &&
    rows.some((row) => row.size !== names.length || names.some((name) => !row.has(name)))
  ) {
    throw unevenKeys();
  }
  const columns = names
    .map((name) => {
      const column = table.columns.get(name);
      if (column === undefined) {
        throw new Refusal(
          "PGRST204",
          `Could not find the '${name}' column of '${table.name}' in the schema cache`,
        );
      }
      return column;
    })
    .sort((one, other) => one.number - other.number);
  return {
    rows,
    columns,
    usesDefaults:
      preferences.missing === "default" && rows.some((row) => names.some((name) => !row.has(name))),
  };
}

function cellSql(
  payload: Payload,
  row: BodyRow | undefined,
  { name, type }: Column,
  parameters: Parameters,
): string {
  if (payload.usesDefaults && !row?.has(name)) {
    return "DEFAULT";
  }
  const json = row?.get(name) ?? "null";
  const parse = type.casts?.fromJson;
  return parse
    ? `${parse}(${parameters.add(json === "null" ? null : json)}::json)`
    : valueSql(json, type, parameters);
}

/** Any number of rows in one parameter, so that the statement's text stays the same. */
function recordsSql({ rows, columns }: Payload, parameters: Parameters): string {
  if (columns.length === 0) {
    return `SELECT FROM generate_series(1, ${parameters.add(String(rows.length))}::int)`;
  }
  const places = new Map(columns.map(({ name }, at) => [name, at]));
  const objects = rows.map(
    (row) =>
      `{${[...row].flatMap(([name, json]) => (places.has(name) ? `"c${places.get(name)}":${json}` : [])).join(",")}}`,
  );
  const values = columns.map(({ type }, at) =>
    type.casts?.fromJson ? `${type.casts.fromJson}(c${at})` : `c${at}`,
  );
  const types = columns.map(({ type }, at) => `c${at} ${type.casts?.fromJson ? "json" : type.sql}`);
  return `SELECT ${values.join(", ")} FROM json_to_recordset(${parameters.add(`[${objects.join(",")}]`)}) AS r (${types.join(", ")})`;
}

export function insertSql(
  { options }: Context,
  table: Table,
  payload: Payload,
  parameters: Parameters,
): string {
  const { rows, columns } = payload;
  const into = `INSERT INTO ${qualified(table)}${columns.length === 0 ? "" : ` (${columns.map(({ name }) => quote(name)).join(", ")})`}`;
  const cells = rows.length * columns.length;
  if (payload.usesDefaults && cells > mostParameters) {
    throw tooManyValues();
  }
  if (
    cells > 0 &&
    (rows.length === 1 || payload.usesDefaults || (options.sharded && cells <= mostParameters / 2))
  ) {
    return `${into} VALUES ${rows.map((row) => `(${columns.map((column) => cellSql(payload, row, column, parameters)).join(", ")})`).join(", ")}`;
  }
  return `${into} ${rows.length === 1 ? "DEFAULT VALUES" : recordsSql(payload, parameters)}`;
}

export function conflictSql(
  { options }: Context,
  key: string[],
  { columns }: Payload,
  merges: boolean,
): string {
  const names = columns.map(({ name }) => name);
  // The key of a shard can't be assigned, and it is part of every unique key.
  const others = options.sharded ? names.filter((name) => !key.includes(name)) : names;
  const assignments = (others.length > 0 ? others : names).map(
    (name) => `${quote(name)} = excluded.${quote(name)}`,
  );
  return ` ON CONFLICT (${key.map(quote).join(", ")}) DO ${merges && assignments.length > 0 ? `UPDATE SET ${assignments.join(", ")}` : "NOTHING"}`;
}

/** Undefined if the body has nothing to set. */
export function updateSql(table: Table, payload: Payload, parameters: Parameters): string | undefined {
  const [row] = payload.rows;
  if (row === undefined || payload.columns.length === 0) {
    return undefined;
  }
  return `UPDATE ${qualified(table)} SET ${payload.columns.map((column) => `${quote(column.name)} = ${cellSql(payload, row, column, parameters)}`).join(", ")}`;
}
