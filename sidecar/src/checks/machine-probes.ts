/** What the whole server needs of this machine: the directories of tablespaces, and the libraries that it preloads. */
import { readFile } from "node:fs/promises";
import { isAbsolute, join } from "node:path";
import { libraryNames } from "@quorate/config/paused-libraries.ts";
import { manage } from "@quorate/proto/management.ts";
import pg from "pg";
import { peerAddresses } from "../backup/peers.ts";
import { exists } from "./file-watch.ts";
import type { Facts, Failure, Sql } from "./probe.ts";
import { refusalOf } from "./sessions.ts";
import { readSessionLibraries } from "./setting-probes.ts";

export { libraryNames };

const askTimeoutMs = 3_000;

export type Installation = { readonly libraries: string; readonly extensions: string };

export async function readInstallation({ sql }: Facts): Promise<Installation> {
  const [row] = await sql<Installation>(`select max(setting) filter (where name = 'PKGLIBDIR') as libraries,
    max(setting) filter (where name = 'SHAREDIR') || '/extension' as extensions from pg_config`);
  return row ?? { libraries: "", extensions: "" };
}

/** A library that is there isn't loaded: a check must not run code that could crash the server. */
export async function whyNoLibrary(
  sql: Sql,
  { libraries }: Installation,
  name: string,
): Promise<string | null> {
  const file = isAbsolute(name) ? name : join(libraries, name.replace(/^\$libdir\//, ""));
  if ((await exists(`${file}.so`)) || (await exists(file))) {
    return null;
  }
  // It may be on dynamic_library_path.
  return await refusalOf(sql, `load ${pg.escapeLiteral(name)}`);
}

/** Returns the libraries that Postgres runs with, and those of its next start. */
export async function readPreloads({ sql, config }: Pick<Facts, "sql" | "config">) {
  const [row] = await sql("select current_setting('shared_preload_libraries') as names");
  const next = libraryNames(config.postgres.settings["shared_preload_libraries"]);
  return { running: libraryNames(row?.["names"]), next };
}

/** A leader's libraries don't change within its term. */
const leadersPreloads = (): { agreedInTerm?: number } => ({});

async function lacksLeadersPreloads(facts: Facts, running: readonly string[]): Promise<string[]> {
  const { leader, ruleset, term } = facts.status;
  const memory = facts.kept(leadersPreloads);
  const address = peerAddresses(ruleset?.text).find(({ id }) => id === leader)?.grpc;
  if (facts.leader() === null || address === undefined || memory.agreedInTerm === term) {
    return [];
  }
  const { preloads } = await manage(address, "provisions", { locales: [] }, askTimeoutMs);
  const lacking = preloads.filter((name) => !running.includes(name));
  if (lacking.length === 0) {
    memory.agreedInTerm = term;
  }
  return lacking;
}

export async function preloadLibraries(facts: Facts): Promise<Failure | null> {
  const { node, leader } = facts.status;
  const installation = await facts.once(readInstallation);
  const { running, next } = await readPreloads(facts);
  facts.watch(installation.libraries);
  for (const name of new Set([...running, ...next])) {
    const reason = await whyNoLibrary(facts.sql, installation, name);
    if (reason !== null) {
      return {
        reason: `its Postgres couldn't start again: ${reason}`,
        mend: `Put ${name} into ${installation.libraries} on ${node} (docs/extensions.md).`,
      };
    }
  }
  for (const setting of await readSessionLibraries(facts)) {
    const isPlugin = (name: string): boolean => setting.name.startsWith("local") && !name.includes("/");
    for (const name of libraryNames(setting.value)) {
      const reason = await whyNoLibrary(
        facts.sql,
        installation,
        isPlugin(name) ? `$libdir/plugins/${name}` : name,
      );
      if (reason !== null) {
        return {
          reason: `users' logins fail because of ${setting.name}: ${reason}`,
          mend: `Install ${name} on ${node}, or reset ${setting.name} where it was set: in postgresql.auto.conf, or by ALTER DATABASE or ALTER ROLE.`,
        };
      }
    }
  }
  const lacking = await lacksLeadersPreloads(facts, running);
  return lacking.length === 0
    ? null
    : {
        reason: `its shared_preload_libraries lacks ${lacking.join(", ")}, which ${leader} has`,
        mend: `Set it for all nodes with "quorate cluster set", remove it from postgres.overrides, and run "quorate node restart ${node}".`,
      };
}

const tablespacesSql = `select oid, spcname as name, pg_tablespace_location(oid) as place,
    (select format('PG_%s_%s', current_setting('server_version_num')::int / 10000, catalog_version_no)
     from pg_control_system()) as inner
  from pg_tablespace where spcname !~ '^pg_'`;

export async function tablespaces({ sql, watch, paths, status: { node } }: Facts): Promise<Failure | null> {
  let moved: Failure | null = null;
  for (const { oid, name, place, inner } of await sql<Record<string, string>>(tablespacesSql)) {
    const link = join(paths.data, "pg_tblspc", String(oid));
    watch(link);
    // The sidecar tests the directory first, because each backend that met a hanging mount would stay.
    const refused = (await exists(join(link, String(inner))))
      ? null
      : await refusalOf(sql, "select pg_stat_file($1)", [`pg_tblspc/${oid}/${inner}`]);
    if (refused !== null) {
      return {
        reason: `tablespace "${name}": ${refused}`,
        mend: `Mount ${place} on ${node}, for the user postgres. If its files are lost: "quorate node replace ${node}".`,
      };
    }
    // extension/src/backup/restoring.c writes it.
    const note = `${place}.moved`;
    const why = place?.startsWith(`${paths.root}/`) ? await readFile(note, "utf8").catch(() => null) : null;
    if (why !== null) {
      watch(note);
      moved ??= {
        reason: `tablespace "${name}" is in ${place}, on the node's own disk: ${why.trim()}`,
        mend: `To leave it there, remove ${note}. To move it: "quorate node stop ${node}", move the directory, point the link ${link} at it, "quorate node start ${node}".`,
        stops: [],
      };
    }
  }
  return moved;
}
