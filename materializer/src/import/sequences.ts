/** Sequences are in no stream. They are carried over during the pause. */
import pg from "pg";
import { namesWhere } from "./catalog.ts";

type Value = { readonly name: string; readonly last_value: string; readonly is_called: boolean };

/** SQL that gives the other side's sequences the values that they have in `session`. */
export async function sequenceValuesSql(session: pg.Client): Promise<string> {
  const names = await namesWhere(session, "c.relkind = 'S'");
  // Not pg_sequences, which shows no value after ALTER SEQUENCE RESTART.
  const reads = names.map(
    (name) => `select ${pg.escapeLiteral(name)} as name, last_value, is_called from ${name}`,
  );
  const values = [await session.query<Value>(reads.join(";"))].flat().flatMap(({ rows }) => rows);
  return `select count(setval(name::regclass, last_value, is_called))
    from json_to_recordset(${pg.escapeLiteral(JSON.stringify(values))}) as (name text, last_value bigint, is_called boolean)`;
}
