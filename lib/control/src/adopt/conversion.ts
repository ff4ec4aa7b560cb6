/** Makes stock PostgreSQL's data into a node's. Every step can be repeated. The first leader adds the built-in roles. */
import { lstatSync } from "node:fs";
import { readdir, readlink, rename, rm } from "node:fs/promises";
import path from "node:path";
import { timelineOf } from "@quorate/backup/wal-archive.ts";
import { codeOf, hasText, syncDirectory } from "@quorate/common";
import { readSecret } from "@quorate/config/config-file.ts";
import { resourceManagerFile } from "@quorate/config/resource-manager.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import { closeCopySql } from "./closing.ts";
import { listed } from "./findings.ts";
import { longWorkMs, type PrivateServer, writeForPostgres } from "./private-server.ts";
import type { Sql } from "./sql.ts";

export const configFiles: readonly string[] = [
  "postgresql.conf",
  "postgresql.auto.conf",
  "pg_hba.conf",
  "pg_ident.conf",
];
const emptyFile = "# If the adopted server had this file here, its name now ends in .before-adoption.\n";

/** The old files name the old machine's paths, primary and archive. What is still needed is in the cluster's settings. */
export async function replaceConfiguration(data: string): Promise<void> {
  for (const file of configFiles.map((name) => path.join(data, name))) {
    if (lstatSync(file, { throwIfNoEntry: false })?.isSymbolicLink() === true) {
      // pgBackRest refuses a link that leads into the data directory, or nowhere.
      await writeForPostgres(`${file}.before-adoption`, `# This was a link to ${await readlink(file)}\n`);
      await rm(file);
    }
    if (!hasText(file, emptyFile)) {
      await rename(file, `${file}.before-adoption`).catch((error: unknown) =>
        codeOf(error) === "ENOENT" ? undefined : Promise.reject(error),
      );
      await writeForPostgres(file, emptyFile);
    }
  }
}

const takenSql = `select 'the role ' || rolname from pg_roles
    where rolname ^@ 'quorate_' or rolname = $1 or rolname = 'postgres' and not rolsuper
  union all select 'the database ' || datname from pg_database where datname in ('quorate', $2)
  union all select 'the schema ' || nspname from pg_namespace where nspname in ('quorate', 'quorate_cluster')`;

/** A primary runs on after the check. Whoever has created one of our roles since then would get its rights. */
export async function checkNamesFree(sql: Sql, { app }: SidecarConfig): Promise<void> {
  const taken = await sql.list(takenSql, [app.user, app.database]);
  if (taken.length > 0) {
    throw new Error(`somebody has created ${listed(taken)} since the check`);
  }
}

/** On a private server that takes writes. */
export async function addOwnObjects(first: Sql, { app }: SidecarConfig): Promise<void> {
  const lacks = async (catalog: string, column: string, name: string): Promise<boolean> =>
    (await first.list(`select 1 from ${catalog} where ${column} = $1`, [name])).length === 0;
  for (const role of ["postgres", app.user]) {
    if (await lacks("pg_roles", "rolname", role)) {
      await first.query(`create role ${role}`);
    }
  }
  const verifier = scramVerifier(readSecret(app.passwordFile, "app.passwordFile"));
  // The old server's standbys never come back for their slots, which would keep all WAL.
  await first.query(`alter role postgres login superuser; alter role ${app.user} login password '${verifier}';
    ${closeCopySql}; alter database postgres connection limit -1;
    select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_type = 'physical'`);
  if (await lacks("pg_database", "datname", app.database)) {
    await first.query(`create database ${app.database} owner ${app.user} template template0`, [], longWorkMs);
  }
  for (const database of ["postgres", app.database]) {
    using sql = first.with({ user: "postgres", database });
    await sql.query("create extension if not exists quorate");
  }
}

/** The new archive begins with the cluster's first term. It gets the histories, but no WAL of the old server. */
async function beginArchive(data: string, current: string): Promise<void> {
  const [wal, status] = [path.join(data, "pg_wal"), path.join(data, "pg_wal/archive_status")];
  const marks = new Set(await readdir(status));
  for (const name of await readdir(wal)) {
    const isOld = /^[0-9A-F]{24}/.test(name) && name !== current && name < `${current}~`;
    const [wanted, other] = isOld ? ["done", "ready"] : ["ready", "done"];
    if (!isOld && !name.endsWith(".history")) {
      continue;
    }
    if (marks.has(`${name}.${other}`)) {
      await rename(path.join(status, `${name}.${other}`), path.join(status, `${name}.${wanted}`));
    } else if (!marks.has(`${name}.${wanted}`)) {
      await writeForPostgres(path.join(status, `${name}.${wanted}`), "");
    }
  }
  await syncDirectory(status);
}

/** Of every node. Returns the highest timeline that the data knows. Terms are timelines, so the first is higher. */
export async function finishFiles(data: string, resourceManagerId: number | undefined): Promise<number> {
  await replaceConfiguration(data);
  await rm(path.join(data, "postmaster.opts"), { force: true });
  // A server that has left Quorate may still have these.
  for (const name of ["quorate", "quorate.life", resourceManagerFile]) {
    await rm(path.join(data, name), { recursive: true, force: true });
  }
  if (resourceManagerId !== undefined) {
    await writeForPostgres(path.join(data, resourceManagerFile), `${resourceManagerId}\n`);
  }
  await syncDirectory(data);
  const names = (await readdir(path.join(data, "pg_wal"))).filter((name) => /^[0-9A-F]{8}/.test(name));
  return names.reduce((highest, name) => Math.max(highest, timelineOf(name)), 1);
}

/** Stops the first node's private server. Returns what `finishFiles` does. */
export async function finishFirst(server: PrivateServer, { postgres }: SidecarConfig): Promise<number> {
  await server.stop();
  const { field } = await server.control();
  if (field("Database cluster state") !== "shut down") {
    throw server.failure("PostgreSQL has not shut down cleanly");
  }
  await beginArchive(server.place.data, field("Latest checkpoint's REDO WAL file"));
  return finishFiles(server.place.data, postgres.resourceManagerId);
}
