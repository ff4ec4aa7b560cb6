/** Sequences are in no stream. They are carried over during the pause, and at the completion. */
import type { Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import type { Sessions } from "./agreement.ts";
import { namesWhere } from "./catalog.ts";

type Value = { readonly name: string; readonly last_value: string; readonly is_called: boolean };

export const sequencesOf = (session: pg.Client): Promise<string[]> => namesWhere(session, "c.relkind = 'S'");

/** Not pg_sequences, which shows no value after ALTER SEQUENCE RESTART. */
function readSql(side: Side, name: string): string {
  const literal = pg.escapeLiteral(name);
  // An owner may give the name to a view meanwhile, and our superuser must not run it. Older servers lack this function.
  const sequence = side === "new" ? `pg_get_sequence_data(${literal})` : name;
  return `select ${literal} as name, last_value, is_called from ${sequence}`;
}

/** SQL that gives the other side's sequences the values that they have on this side. `among`: only these. */
export async function sequenceValuesSql(
  sessions: Sessions,
  side: Side,
  among?: ReadonlySet<string>,
): Promise<string> {
  const session = sessions[side];
  const names = (await sequencesOf(session)).filter((name) => among?.has(name) ?? true);
  const reads = names.map((name) => readSql(side, name));
  const values = [await session.query<Value>(reads.join(";"))].flat().flatMap(({ rows }) => rows);
  return `select count(setval(name::regclass, last_value, is_called))
    from json_to_recordset(${pg.escapeLiteral(JSON.stringify(values))}) as (name text, last_value bigint, is_called boolean)`;
}
