/** Sequences are in no stream. They are carried over during the pause, and at the completion. */
import pg from "pg";
import { namesWhere } from "./catalog.ts";

type Value = { readonly name: string; readonly last_value: string; readonly is_called: boolean };

export const sequencesOf = (session: pg.Client): Promise<string[]> => namesWhere(session, "c.relkind = 'S'");

/** SQL that gives the other side's sequences the values that they have in `session`. `among`: only these. */
export async function sequenceValuesSql(session: pg.Client, among?: ReadonlySet<string>): Promise<string> {
  const names = (await sequencesOf(session)).filter((name) => among?.has(name) ?? true);
  // Not pg_sequences, which shows no value after ALTER SEQUENCE RESTART.
  const reads = names.map(
    (name) => `select ${pg.escapeLiteral(name)} as name, last_value, is_called from ${name}`,
  );
  const values = [await session.query<Value>(reads.join(";"))].flat().flatMap(({ rows }) => rows);
  return `select count(setval(name::regclass, last_value, is_called))
    from json_to_recordset(${pg.escapeLiteral(JSON.stringify(values))}) as (name text, last_value bigint, is_called boolean)`;
}
