/** Sequences are in no stream. They are carried over during the pause, and at the completion. */
import pg from "pg";
import { majorOf, type Server } from "../server.ts";
import { namesWhere } from "./catalog.ts";

type Value = { readonly name: string; readonly last_value: string; readonly is_called: boolean };

export const sequencesOf = (session: pg.Client): Promise<string[]> => namesWhere(session, "c.relkind = 'S'");

/**
 * Not pg_sequences, which shows no value after ALTER SEQUENCE RESTART. An owner may give the name to a view meanwhile, and
 * our superuser must not run it. PostgreSQL 17 has no function that only reads a sequence which hasn't been used, so such a
 * one loses a value there.
 */
function readSql(name: string, ourMajor: number | undefined): string {
  const literal = pg.escapeLiteral(name);
  const ours =
    ourMajor === 17
      ? `(select coalesce(v, nextval(${literal})) as last_value, v is not null as is_called from pg_sequence_last_value(${literal}) v)`
      : `pg_get_sequence_data(${literal})`;
  return `select ${literal} as name, last_value, is_called from ${ourMajor === undefined ? name : ours}`;
}

/** SQL that gives the other side's sequences the values that they have on this server. `among`: only these. */
export async function sequenceValuesSql(
  server: Server,
  session: pg.Client,
  among?: ReadonlySet<string>,
): Promise<string> {
  const names = (await sequencesOf(session)).filter((name) => among?.has(name) ?? true);
  const ourMajor = server.isOurs ? await majorOf(session) : undefined;
  const reads = names.map((name) => readSql(name, ourMajor));
  const values = [await session.query<Value>(reads.join(";"))].flat().flatMap(({ rows }) => rows);
  return `select count(setval(name::regclass, last_value, is_called))
    from json_to_recordset(${pg.escapeLiteral(JSON.stringify(values))}) as (name text, last_value bigint, is_called boolean)`;
}
