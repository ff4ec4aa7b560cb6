/** The leader's session for updates. It stays in "postgres"; workers of extension/src/updates.c visit the databases. */

import { codeOf } from "@quorate/common";
import {
  type LocalServer,
  localQuery,
  ownSession,
  readsWithoutProof,
} from "@quorate/common/postgres/local-sql.ts";
import { ownExtensions, type Versions } from "@quorate/config/sql-versions.ts";
import pg from "pg";
import { asScript, type RoleStep } from "./built-in-roles.ts";

/** `writes` changes when something is inserted there, also into a catalog. */
export type Database = { readonly oid: number; readonly name: string; readonly writes: string };

export interface Catalog {
  /** Returns the SQL version of the running library. */
  libraryVersion(): Promise<string>;
  databases(): Promise<Database[]>;
  versionsIn(database: Database): Promise<Versions>;
  /** Of a shard other than home, from version 1.3 on: it has given clients its own transaction ids below this one. */
  ownIdsIn(database: Database): Promise<{ readonly home: string; readonly below: string } | null>;
  /** Throws what an update would throw if it doesn't trust the schema "quorate" there. */
  checkTrust(database: Database): Promise<void>;
  /** Updates the extensions in one transaction. */
  update(database: Database, extensions: readonly string[], version: string): Promise<void>;
  /**
   * Converts the tables that an update of a shard has left, because they were in use or too many. Each gets a
   * transaction of its own.
   */
  convertTables(database: Database, goesOn: () => boolean): Promise<void>;
  /** Takes the steps that are missing, and returns their number. */
  complete(steps: readonly RoleStep[]): Promise<number>;
  end(): Promise<void>;
}

/**
 * The session must not hold up a leader that hands over. It logs no statements, because they may contain a password's
 * verifier.
 */
const options = `${ownSession} ${readsWithoutProof} -c quorate.control=on -c event_triggers=off
  -c lock_timeout=1s -c log_statement=none -c log_min_error_statement=panic`;
const connectTimeoutMs = 5_000;

/** Our own temporary function is a write in "postgres", and must not lead to another look. */
const databasesSql = `select oid, datname as name,
    case when datname = current_database() then 0 else pg_stat_get_db_tuples_inserted(oid) end::text as writes
  from pg_database where datconnlimit <> -2 order by datname`;

const declareSql = `create function pg_temp.run_in_database(oid, text) returns text
  language c strict as '$libdir/quorate', 'quorate_sql_run_in_database'`;

const versionsSql = `select coalesce(json_object_agg(extname, extversion), '{}') from pg_extension
  where extname in (${ownExtensions.map(pg.escapeLiteral).join(", ")})`;

const ownIdsSql = `select coalesce((select json_build_object('home', s.home, 'below', o.below::text)
  from quorate.shard s, quorate.own_ids o where s.name <> s.home), 'null')`;

/** The condition of sql/updates/prologue.sql. */
const untrustedSql = `select coalesce(min(who), '') from (
    select nspowner from pg_namespace where nspname = 'quorate'
    union select a.grantee from pg_namespace, aclexplode(nspacl) a where nspname = 'quorate' and a.privilege_type = 'CREATE'
    union select proowner from pg_proc where pronamespace = 'quorate'::regnamespace
  ) found (role), coalesce(nullif(role, 0)::regrole::text, 'PUBLIC') named (who)
  where not exists (select from pg_roles where oid = role and rolsuper)`;

/** An answer has at most 1 kB. Tables that stay busy must not hide the others. */
const unconvertedSql = `select coalesce(json_agg(id), '[]')
  from (select id::oid from quorate.unconverted_tables() id order by random() limit 50) chosen`;

/** These are the repairs by SQLSTATE. An earlier release let a superuser close the database "postgres", or drop it. */
const reopening: Readonly<Record<string, string>> = {
  "55000": "alter database postgres allow_connections true",
  "3D000": "create database postgres template template0",
};

/** It has no time limit: a worker that waits for the quorum would stay, and the next attempt would add another one. */
export async function openCatalog({ socketDirectory, port }: LocalServer): Promise<Catalog> {
  const client = new pg.Client({
    host: socketDirectory,
    port,
    user: "postgres",
    database: "postgres",
    application_name: "quorate update",
    connectionTimeoutMillis: connectTimeoutMs,
    options,
  });
  client.on("error", () => undefined);
  await client.connect().catch(async (error: unknown) => {
    const mend = reopening[codeOf(error) ?? ""];
    await (mend && localQuery({ socketDirectory, port }, mend, { database: "template1", options }));
    throw error;
  });
  let declared: Promise<unknown> | undefined;
  const runIn = async ({ oid }: Database, sql: string): Promise<string> => {
    declared ??= client.query(declareSql);
    await declared;
    return (await client.query("select pg_temp.run_in_database($1, $2) as answer", [oid, sql])).rows[0]
      .answer;
  };
  return {
    libraryVersion: async () =>
      (await client.query("select current_setting('quorate.sql_version') as version")).rows[0].version,
    databases: async () => (await client.query<Database>(databasesSql)).rows,
    versionsIn: async (database) => JSON.parse(await runIn(database, versionsSql)),
    ownIdsIn: async (database) => JSON.parse(await runIn(database, ownIdsSql)),
    async checkTrust(database) {
      const role = await runIn(database, untrustedSql);
      if (role !== "") {
        throw new Error(
          `${role} owns or may create objects in the schema "quorate", and an update trusts only superusers there`,
        );
      }
    },
    async update(database, extensions, version) {
      const to = pg.escapeLiteral(version);
      await runIn(database, extensions.map((name) => `alter extension ${name} update to ${to}`).join("; "));
    },
    async convertTables(database, goesOn) {
      const failures: unknown[] = [];
      while (failures.length === 0 && goesOn()) {
        const tables: string[] = JSON.parse(await runIn(database, unconvertedSql));
        if (tables.length === 0) {
          return;
        }
        for (const table of tables) {
          const sql = `select quorate.convert_table(${pg.escapeLiteral(table)})`;
          await (goesOn() && runIn(database, sql).catch((error: unknown) => failures.push(error)));
        }
      }
      if (failures.length > 0) {
        throw failures[0];
      }
    },
    async complete(steps) {
      const { rows } = await client.query(`select array[${steps.map(({ has }) => has).join(", ")}] as has`);
      const missing = steps.filter((_, at) => rows[0].has[at] !== true);
      if (missing.length > 0) {
        await client.query(asScript(steps));
      }
      return missing.length;
    },
    end: () => client.end().catch(() => undefined),
  };
}
