/** An old server with the database shop, as a provider would give it to somebody who is no superuser. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import { startPostgres, type TestPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import type { Server } from "../../src/server.ts";

export const importerPassword = "p@ss w/rd's";
export const webPassword = "of the web";

/** QUORATE_OLD_BIN names the bin directory of another PostgreSQL than ours. */
export const startOldServer = (settings: Record<string, string | number> = {}): Promise<TestPostgres> =>
  startPostgres({ max_slot_wal_keep_size: "8GB", ...settings }, process.env["QUORATE_OLD_BIN"]);

export async function makeRoles(old: TestPostgres): Promise<void> {
  const is14 = (await old.sql("show server_version_num")).startsWith("14");
  await old.sql(`
    create role shopkeeper; create role clerk;
    create role web login password '${webPassword}' connection limit 50 in role pg_monitor;
    alter role web set search_path = sales, "Odd ""Schema""", public;
    create role importer login replication password ${pg.escapeLiteral(importerPassword)} in role shopkeeper, clerk;
    ${is14 ? "alter role importer superuser" : "grant set on parameter session_replication_role to importer"}`);
}

/** Its settings would garble values in a session that doesn't set its own. */
export async function makeShop(old: TestPostgres, database: string): Promise<void> {
  await old.sql(`create database ${database} owner shopkeeper`);
  await old.sql(readFileSync(new URL("shop.sql", import.meta.url), "utf8"), database);
  await old.sql(`
    alter database ${database} set datestyle = 'SQL, DMY'; alter database ${database} set extra_float_digits = -3;
    alter database ${database} set shop.tenant = 'a, b';
    alter role web in database ${database} set work_mem = '7MB'`);
}

export const specFor = (old: TestPostgres, database: string): ImportSpec => ({
  source: { host: "127.0.0.1", port: old.port, user: "importer", database, sslmode: "prefer" },
  secret: { password: importerPassword },
  database,
  address: "db.example.com:5432",
  oneWay: false,
});

/** The caller ends it. */
export async function sessionOf(config: pg.ClientConfig): Promise<pg.Client> {
  const client = new pg.Client(config);
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

/** As the superuser. */
export const serverOf = (postgres: TestPostgres, database: string): Server => ({
  name: "here",
  isOurs: true,
  address: async () => ({ host: postgres.socket, port: postgres.port, user: "postgres", database }),
});

/** As an import would have left it, by our pg_dump. The old `postgres` is called `heir`. */
export async function schemaOf(postgres: TestPostgres, database: string, heir = "postgres"): Promise<string> {
  const args = [
    "-h",
    postgres.socket,
    "-p",
    String(postgres.port),
    "-U",
    "postgres",
    "-s",
    "--restrict-key=k",
    database,
  ];
  const { stdout } = await run(path.join(postgres.build.bin, "pg_dump"), args);
  return stdout.replace(/^--.*\n/gm, "").replaceAll(heir, "postgres");
}
