/**
 * What the databases need of this machine: locales, the versions of collations, and the files of extensions. The
 * catalog is the leader's, so each node compares its own copy with its own machine.
 */
import { join } from "node:path";
import { codeOf } from "@quorate/common";
import pg from "pg";
import { signatureOf, throwIfHanging } from "./file-watch.ts";
import { type Installation, readInstallation, whyNoLibrary } from "./machine-probes.ts";
import { type Facts, type Failure, NotYet, type Sql } from "./probe.ts";
import { isRefusal, openSession, reasonOf, superuserConfig } from "./sessions.ts";

type Kind = "locales" | "collations" | "extensions";
type Found = Partial<Record<Kind, Failure>>;
type Database = { readonly oid: number; readonly name: string };

/** `changes` is a signature of what could change the result, and `turn` says when the database was visited. */
type Visit = { readonly changes: string; readonly turn: number; readonly found: Found };
/** `isComplete` means that every database has been visited at least once. */
type Visits = { readonly last: Map<number, Visit>; turn: number; isComplete: boolean };
const visits = (): Visits => ({ last: new Map(), turn: 0, isComplete: false });

/** With more databases, a change takes several rounds to be seen. */
const maxVisitsPerRound = 16;
const maxMsPerRound = 3_000;

/** Installing a locale or a library changes one of them. */
const systemFiles = ["/usr/lib/locale", "/usr/lib/locale/locale-archive", "/etc/ld.so.cache"];

/** A session in a template would hold up CREATE DATABASE. */
const databasesSql = `select oid, datname as name from pg_database
  where datallowconn and not datistemplate and datconnlimit <> -2 order by oid`;

const versionSql = `select datcollversion as recorded, pg_database_collation_actual_version(oid) as actual
  from pg_database where datname = current_database() and datcollversion is not null`;

/** Selects the collations that are in use. pg_depend doesn't list the built-in "unicode". */
const collationsSql = `select oid, oid::regcollation::text as name, collversion as recorded from pg_collation c
  where collprovider in ('c', 'i') and collencoding in (-1, pg_char_to_encoding(getdatabaseencoding()))
    and oid in (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass
      union all select oid from pg_collation u where collname = 'unicode'
        and case when collversion = pg_collation_actual_version(oid) then false
          else exists (select from pg_attribute where attcollation = u.oid) end)`;

const extensionsSql = "select extname as name, extversion as version from pg_extension";
const librariesSql = `select distinct probin as name from pg_proc
  where oid >= 16384 and prolang = (select oid from pg_language where lanname = 'c')`;

const droppedMeanwhile = "42704";

const isAboutLocale = (error: unknown): boolean =>
  isRefusal(error) && (error.code === "22023" || /locale|collator|ICU/.test(error.message));

const lacksLocale = (node: string, reason: string): Failure => ({
  reason,
  mend: `Make the locale on ${node} (locale-gen), and run "quorate node restart ${node}".`,
});

function versionMismatch(
  node: string,
  what: string,
  recorded: string,
  actual: unknown,
  refresh: string,
): Failure {
  return {
    reason: `${what} was created using collation version ${recorded}, but the operating system provides version ${actual}`,
    mend: `Give ${node} the same glibc and ICU as the other nodes. If all nodes have this version, run in that database: REINDEX DATABASE; ${refresh};`,
  };
}

async function lookAtCollations(sql: Sql, node: string, database: string): Promise<Found> {
  const name = pg.escapeIdentifier(database);
  const found: Found = {};
  const [own] = await sql<{ recorded: string; actual: string | null }>(versionSql);
  if (own !== undefined && own.recorded !== own.actual) {
    const refresh = `ALTER DATABASE ${name} REFRESH COLLATION VERSION`;
    found.collations = versionMismatch(node, `database ${name}`, own.recorded, own.actual, refresh);
  }
  for (const each of await sql<{ oid: number; name: string; recorded: string | null }>(collationsSql)) {
    try {
      await sql(`select 'a' < 'b' collate ${each.name}`);
    } catch (error) {
      if (isAboutLocale(error)) {
        found.locales ??= lacksLocale(node, `database ${name}: ${reasonOf(error)}`);
      } else if (codeOf(error) !== droppedMeanwhile) {
        throw error;
      }
      continue;
    }
    const [{ actual } = {}] = await sql(`select pg_collation_actual_version(${each.oid}) as actual`);
    if (each.recorded !== null && actual !== each.recorded) {
      const [what, refresh] = [`collation ${each.name} in database ${name}`, `ALTER COLLATION ${each.name}`];
      found.collations ??= versionMismatch(node, what, each.recorded, actual, `${refresh} REFRESH VERSION`);
    }
  }
  return found;
}

async function readAvailable({ sql }: Facts): Promise<Map<string, string | null>> {
  const rows = await sql<{ name: string; version: string | null }>(
    "select name, default_version as version from pg_available_extensions()",
  );
  return new Map(rows.map(({ name, version }) => [name, version]));
}

async function whyNoExtension(facts: Facts, sql: Sql, installation: Installation): Promise<string | null> {
  const available = await facts.once(readAvailable);
  for (const { name, version } of await sql<{ name: string; version: string }>(extensionsSql)) {
    if (!available.has(name)) {
      const file = join(installation.extensions, `${name}.control`);
      return `extension "${name}" is not available: could not open extension control file "${file}"`;
    }
    // Quorate's own are updated when all nodes have the files.
    if (available.get(name) !== version && !name.startsWith("quorate")) {
      const paths = "select from pg_extension_update_paths($1) where source = $2 limit 1";
      if ((await facts.sql(paths, [name, version])).length === 0) {
        return `extension "${name}" has version ${version}, but the files are of ${available.get(name)}`;
      }
    }
  }
  for (const { name } of await sql<{ name: string }>(librariesSql)) {
    const reason = await whyNoLibrary(facts.sql, installation, name);
    if (reason !== null) {
      return reason;
    }
  }
  return null;
}

/**
 * Connects as a WAL sender, which the statistics don't count as a session. A suspension would take a session for a
 * client.
 */
async function visit(facts: Facts, { name }: Database): Promise<Found> {
  const { node } = facts.status;
  const installation = await facts.once(readInstallation);
  const session = openSession({ ...superuserConfig(facts), database: name, replication: "database" });
  const sql = name === "postgres" ? facts.sql : session.sql;
  try {
    const found = await lookAtCollations(sql, node, name);
    const lacking = await whyNoExtension(facts, sql, installation);
    if (lacking !== null) {
      found.extensions = {
        reason: `database ${pg.escapeIdentifier(name)}: ${lacking}`,
        mend: `Install the leader's version of the extension on ${node} (docs/extensions.md), or drop it.`,
      };
    }
    return found;
  } catch (error) {
    if (isRefusal(error) && /locale|collator/.test(error.message)) {
      return { locales: lacksLocale(node, `database ${pg.escapeIdentifier(name)}: ${reasonOf(error)}`) };
    }
    // It was dropped or closed just now.
    if (codeOf(error) === "3D000" || codeOf(error) === "55000") {
      return {};
    }
    throw error;
  } finally {
    session.end();
  }
}

type Survey = { readonly found: readonly Found[]; readonly gap: unknown };

/**
 * A database is visited again when files have changed, and on a follower also after commits. What a leader commits has
 * worked there, and its visit would make an owner's DROP DATABASE … FORCE fail.
 */
async function survey(facts: Facts): Promise<Survey> {
  throwIfHanging();
  const memory = facts.kept(visits);
  const { last } = memory;
  const installation = await facts.once(readInstallation);
  const files = [...systemFiles, installation.libraries, installation.extensions];
  files.forEach(facts.watch);
  const [{ commit } = {}] = await facts.sql("select pg_last_xact_replay_timestamp()::text as commit");
  const changes = `${await signatureOf(files)} ${commit}`;
  const databases = await facts.sql<Database>(databasesSql);
  const oids = new Set(databases.map(({ oid }) => oid));
  for (const oid of last.keys()) {
    if (!oids.has(oid)) {
      last.delete(oid);
    }
  }
  const hasFailed = ({ oid }: Database): boolean => Object.keys(last.get(oid)?.found ?? {}).length > 0;
  const turnOf = ({ oid }: Database): number => last.get(oid)?.turn ?? 0;
  if (memory.isComplete && !facts.status.inRecovery) {
    for (const { oid } of databases.filter((each) => !last.has(each.oid))) {
      last.set(oid, { changes, turn: memory.turn, found: {} });
    }
  }
  const isDue = (each: Database): boolean => last.get(each.oid)?.changes !== changes || hasFailed(each);
  const due = databases.filter(isDue).sort((a, b) => turnOf(a) - turnOf(b));
  const untilMs = performance.now() + maxMsPerRound;
  let gap: unknown;
  let visited = 0;
  for (const database of due.slice(0, maxVisitsPerRound)) {
    if (performance.now() > untilMs) {
      break;
    }
    const turn = ++memory.turn;
    visited += 1;
    await visit(facts, database).then(
      (found) => last.set(database.oid, { changes, turn, found }),
      (error: unknown) => {
        gap = error;
        last.set(database.oid, { changes: "", turn, found: last.get(database.oid)?.found ?? {} });
      },
    );
  }
  if (due.slice(visited).some((each) => !hasFailed(each))) {
    facts.again();
  }
  memory.isComplete = last.size === databases.length;
  if (!memory.isComplete) {
    gap ??= new NotYet(`${databases.length - last.size} databases are still to be visited`);
  }
  return { found: [...last.values()].map(({ found }) => found), gap };
}

const probeOf =
  (kind: Kind) =>
  async (facts: Facts): Promise<Failure | null> => {
    const { found, gap } = await facts.once(survey);
    const [first, ...more] = found.flatMap((each) => each[kind] ?? []);
    if (first === undefined) {
      return gap === undefined ? null : Promise.reject(gap);
    }
    return more.length === 0
      ? first
      : { ...first, reason: `${first.reason} (and ${more.length} more databases)` };
  };

export const locales = probeOf("locales");
export const collations = probeOf("collations");
export const extensions = probeOf("extensions");
