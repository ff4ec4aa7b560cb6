/** Shards the tables that a script creates. */
import pg from "pg";
import { resultOf } from "../suites/answers.ts";
import type { Sessions } from "./sessions.ts";

/** Partitions and children follow their tables. The best key refers to another table, and the next best is unique. */
const newTablesSql = (after: string): string => `
  SELECT c.oid, c.oid::regclass, c.relname, k.attname
  FROM pg_catalog.pg_class c LEFT JOIN LATERAL (
    SELECT attname FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type t ON t.oid = atttypid
    WHERE attrelid = c.oid AND attnum > 0 AND attgenerated = ''
      AND ARRAY[t.oid, typbasetype] && '{int2,int4,int8,text,varchar,uuid,date,timestamp,timestamptz}'::regtype[]::oid[]
    ORDER BY NOT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND confrelid NOT IN (0, c.oid) AND conkey[1] = attnum),
      NOT EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indisunique AND indkey[0] = attnum), attnum
    LIMIT 1) k ON true
  WHERE c.oid > ${after} AND relkind IN ('r', 'p') AND relpersistence <> 't'
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_inherits WHERE inhrelid = c.oid)
  ORDER BY c.oid`;

type Table = { readonly id: string; readonly name: string; readonly key: string };

export class Placer {
  /** What has become of each table, by its OID on the plain server. */
  readonly places = new Map<string, string>();
  #lastId = "16383";

  async #shard(sessions: Sessions, tables: readonly Table[]): Promise<boolean> {
    const calls = tables.map(
      ({ name, key }) => `quorate.shard_table_nullable(${pg.escapeLiteral(name)}, ${pg.escapeLiteral(key)})`,
    );
    const { error } = await sessions.attempt("sharded", `SELECT ${calls.join()}`);
    for (const { id, name, key } of tables) {
      this.places.set(id, error ? `${error.code} ${error.message} (${name} by ${key})` : "sharded");
    }
    return error === undefined;
  }

  /** A table that `script` attaches to another one gets its place from that. */
  async placeNewTables(sessions: Sessions, script: string): Promise<void> {
    const { rows } = resultOf(await sessions.attempt("plain", newTablesSql(this.#lastId)));
    const tables: Table[] = [];
    for (const row of rows) {
      const [id = "", name = "", bare = "", key = ""] = row.map((field) => field ?? "");
      const word = bare.replaceAll(/\W/g, ".");
      this.#lastId = id;
      if (key === "") {
        this.places.set(id, "no column can be a key");
      } else if (
        !new RegExp(`attach\\s+partition\\s+(\\w+\\.)?${word}\\b|table ${word} inherit\\b`, "i").test(script)
      ) {
        tables.push({ id, name, key });
      }
    }
    if (tables.length > 0 && !(await this.#shard(sessions, tables)) && tables.length > 1) {
      for (const table of tables) {
        await this.#shard(sessions, [table]);
      }
    }
  }
}
