/**
 * ALTER EXTENSION … UPDATE in one database. An update script fires the triggers on the extension's tables and calls its
 * functions, so it must not have more rights than the roles that control those.
 *
 * It is always its session's first statement. After any other one, TimescaleDB has loaded the old version's library, and
 * refuses the update.
 */
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import pg from "pg";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { column, Sessions } from "../shards/sessions.ts";

/** Clients queue behind a statement that waits for a lock, so it doesn't wait long. */
const lockTimeout = "-c lock_timeout=5s";
const superuserOptions = `${lockTimeout} -c deadlock_timeout=1s -c event_triggers=on`;

/** Every role may set these. */
const ownerOptions = `${lockTimeout} -c role=none -c search_path=pg_catalog -c default_transaction_read_only=off
  -c default_tablespace= -c statement_timeout=0 -c transaction_timeout=0`;

/** The tables, functions and types of the extension $1. */
const membersSql = `select classid, objid, owner from pg_extension e
  join pg_depend d on (d.refclassid, d.refobjid, d.deptype) = (e.tableoid, e.oid, 'e')
  join (select tableoid, oid, relowner from pg_class union all select tableoid, oid, proowner from pg_proc
    union all select tableoid, oid, typowner from pg_type) o (class, id, owner) on (class, id) = (classid, objid)
  where extname = $1`;

/**
 * pg_upgrade and pg_dump keep the owners of an extension's objects, but leave the extension itself to the superuser
 * (OID 10). So a role that owns all of its objects counts as its owner.
 */
const ownerSql = `select rolname as name, r.oid <> extowner as "hasOnlyObjects",
    not rolsuper and not exists (
      select from pg_available_extensions a join pg_available_extension_versions v on (v.name, v.version) = (a.name, a.default_version)
      where a.name = extname and superuser and not (trusted and has_database_privilege(r.oid, current_database(), 'create'))
    ) as "mayUpdate"
  from pg_extension join pg_roles r on r.oid = coalesce(
    (select min(owner) from (${membersSql}) m having extowner = 10 and count(distinct owner) = 1), extowner)
  where extname = $1`;

/** PostgreSQL has no ALTER EXTENSION … OWNER TO. */
const giveBackSql = `with given as (
    update pg_extension set extowner = (select oid from pg_roles where rolname = $2) where extname = $1 and extowner = 10
    returning tableoid, oid, extowner)
  insert into pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
  select d.oid, g.tableoid, g.oid, 0, 'pg_authid'::regclass, extowner, 'o' from given g, pg_database d where datname = current_database()`;

/** What a script would run with its caller's rights, although an ordinary role can choose what that does. */
const controlledSql = `with members as (${membersSql}), ordinary as (select oid from pg_roles where not rolsuper),
    functions as (select oid from pg_proc where proowner in (table ordinary) and not prosecdef)
  select pg_describe_object(classid, objid, 0) from (
    select classid, objid from members where owner in (table ordinary)
    union all select g.tableoid, g.oid from pg_trigger g
    join members on (classid, objid) = ('pg_class'::regclass, tgrelid)
    where tgenabled <> 'D' and (tgfoid in (table functions)
      or tgqual is not null and exists (select from ordinary where has_table_privilege(oid, tgrelid, 'trigger')))
    union all select tableoid, oid from pg_event_trigger
    where evtenabled <> 'D' and evtevent <> 'login' and evtfoid in (table functions)) found
  order by 1 limit 3`;

/** `mayUpdate`: it is an ordinary role, and PostgreSQL lets it run the update. Otherwise a superuser must. */
type Owner = { readonly name: string; readonly mayUpdate: boolean; readonly hasOnlyObjects: boolean };

export const updateSql = (extension: string): string =>
  `ALTER EXTENSION ${pg.escapeIdentifier(extension)} UPDATE`;

/** Returns undefined if the extension has been dropped. */
export async function ownerOf(superuser: pg.Client, extension: string): Promise<Owner | undefined> {
  return (await superuser.query<Owner>(ownerSql, [extension])).rows[0];
}

/** A node's socket needs no password. Returns undefined if PostgreSQL refuses the role, for example for NOLOGIN. */
async function logIn(server: LocalServer, database: string, user: string): Promise<pg.Client | undefined> {
  const client = new pg.Client({
    host: server.socketDirectory,
    port: server.port,
    database,
    user,
    application_name: "extension update",
    connectionTimeoutMillis: 10_000,
    options: ownerOptions,
  });
  client.on("error", () => undefined);
  try {
    await client.connect();
    return client;
  } catch (error) {
    await client.end();
    if (error instanceof pg.DatabaseError) {
      return undefined;
    }
    throw error;
  }
}

export async function updateAsOwner(server: LocalServer, database: string, extension: string): Promise<void> {
  await using sessions = new Sessions();
  const superuser = await sessions.open(server, database, superuserOptions);
  const sql = updateSql(extension);
  const owner = await ownerOf(superuser, extension);
  if (owner?.mayUpdate !== true) {
    const controlled = await column(superuser, controlledSql, [extension]);
    if (controlled.length > 0) {
      throw cliErrors.error(
        "refused",
        `only a superuser may run this update, but it could then run the code of an ordinary role, which controls: ${controlled.join(", ")}. Give those objects or their functions to a superuser, or check them and run the statement yourself`,
      );
    }
    await (await sessions.open(server, database, superuserOptions)).query(sql);
    return;
  }
  if (owner.hasOnlyObjects) {
    await superuser.query(giveBackSql, [extension, owner.name]);
    say(`${database}: ${extension} now belongs to ${owner.name}, which owns all of its objects`);
  }
  // The owner's own session has no other role to go back to. It is preferred because quorate.act_as forbids temporary
  // tables, which the update scripts of pg_partman use.
  const own = await logIn(server, database, owner.name);
  if (own === undefined) {
    // If the library weren't loaded, the option would be accepted and have no effect.
    await superuser.query("show quorate.act_as");
    const acting = `${superuserOptions} -c quorate.act_as=${owner.name.replace(/[\s\\]/g, "\\$&")}`;
    // The option needs a transaction block, which the second statement makes.
    await (await sessions.open(server, database, acting)).query(`${sql}; select`);
    return;
  }
  await own.query(sql).finally(() => own.end());
}
