/**
 * Closes the old primary for applications. The closing is an ordinary commit, so it survives a restart, and reaches every
 * standby that could be promoted. The server keeps running, so Patroni has no reason to do anything. The new cluster
 * inherits the closing, and undoes it there with the procedure that the same commit has created.
 */
import { messageOf, poll } from "@quorate/common";
import { closedSchema, closedSchemaSql, reopenSql } from "@quorate/config/cluster-record.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import { quoteLiteral } from "@quorate/wire/quote.ts";
import { warn } from "../report.ts";
import { listed, warns } from "./findings.ts";
import { findPrimary, findStandbys, namePrefix, type OldServer, type Primary } from "./primary.ts";
import type { State } from "./workspace.ts";

/** For each step, while applications wait. */
export const stepTimeoutMs = 30_000;
const standbysMs = 1_000;
const replayMs = 5_000;

const openSql =
  "select datname from pg_database where datallowconn and datconnlimit <> -2 and datname <> 'postgres'";

/** Refuses the logins to the database "postgres" for which the condition holds. */
const refuseSql = (condition: string): string => `
  create function ${closedSchema}.refuse() returns event_trigger language plpgsql set search_path = pg_catalog as $refuse$
  begin
    if ${condition} then
      raise object_not_in_prerequisite_state using message = 'database "postgres" is not currently accepting connections';
    end if;
  end $refuse$;
  create event trigger ${closedSchema} on login execute function ${closedSchema}.refuse();
  alter event trigger ${closedSchema} enable always;`;

/** PostgreSQL leaves this to the next login. On a standby, that attempt can make the login fail. */
const forgetTriggerSql = `update pg_catalog.pg_database set dathasloginevt = false
  where datname = 'postgres' and not exists (select from pg_catalog.pg_event_trigger where evtevent = 'login')`;

/**
 * Patroni and the way back need the database "postgres". So superusers can still log in there, and are read-only.
 *
 * The connection limit doesn't apply to WAL senders. A slot's consumer that came back would note positions beyond the
 * takeover, and would later skip the new cluster's changes up to there. Physical standbys don't fire the trigger.
 */
const closeSql = (name: string): string => `do $close$
declare
  undo text := '';
  one name;
  own oid := (select oid from pg_database where datname = 'postgres');
begin
  create schema ${closedSchema};
  comment on schema ${closedSchema} is ${quoteLiteral(name)};
  for one in ${openSql} loop
    execute format('alter database %I allow_connections false', one);
    undo := undo || format('alter database %I allow_connections true; ', one);
  end loop;
  for one in select subname from pg_subscription where subenabled and subdbid = own loop
    execute format('alter subscription %I disable', one);
    undo := undo || format('alter subscription %I enable; ', one);
  end loop;
  undo := undo || 'alter database postgres connection limit -1; ' || coalesce(
    (select 'alter database postgres set ' || c || '; ' from pg_db_role_setting, unnest(setconfig) c
     where setdatabase = own and setrole = 0 and c like 'default\\_transaction\\_read\\_only=%'),
    'alter database postgres reset default_transaction_read_only; ');
  alter database postgres connection limit 0;
  alter database postgres set default_transaction_read_only = on;
  ${refuseSql("pg_backend_pid() in (select pid from pg_stat_replication)")}
  execute format('create procedure ${closedSchema}.reopen() language plpgsql
    set client_min_messages = warning set search_path = pg_catalog, pg_temp as %L',
    'begin ' || undo || 'drop schema ${closedSchema} cascade; ' || ${quoteLiteral(forgetTriggerSql)} || '; end');
end $close$`;

/**
 * In the new cluster, our own roles need the database "postgres", so its connection limit is lifted there. This trigger
 * keeps applications out instead, until the reopening drops it with the schema. They could otherwise commit on a single
 * disk, or leave pooled sessions behind that stay read-only.
 */
export const closeCopySql: string = `do $close$ begin
  if exists (${closedSchemaSql}) then
    drop function if exists ${closedSchema}.refuse cascade;
    ${refuseSql(`not session_user ^@ 'quorate_'
      and (current_setting('is_superuser') = 'off' or current_setting('quorate.report_settings', true) = 'on')`)}
  end if;
end $close$`;

/**
 * A session that is starting holds a lock on its database until pg_stat_activity shows it there, and one that takes that
 * lock later sees the closing. So reading the locks first, and the sessions afterwards, misses none.
 */
const startingSql =
  "select pid from pg_locks where locktype = 'object' and classid = 'pg_database'::regclass and pid <> pg_backend_pid()";
const sessionsSql = `select pid from pg_stat_activity where datid is not null and pid <> pg_backend_pid()
  and not (application_name like 'Patroni%' and datname = 'postgres' and usesysid in (select oid from pg_roles where rolsuper))`;

async function endSessions({ address, sql }: OldServer): Promise<void> {
  const pids = [...(await sql.list(startingSql)), ...(await sql.list(sessionsSql))];
  await sql.query("select pg_terminate_backend(pid) from unnest($1::int[]) pid", [pids]);
  let left = pids;
  const haveEnded = async (): Promise<boolean> => {
    left = await sql.list(
      "select pid from pg_locks where pid = any ($1) union select pid from pg_stat_activity where pid = any ($1)",
      [pids],
    );
    return left.length === 0;
  };
  const seen = (): string => `the processes ${listed(left)}`;
  await poll(haveEnded, { what: `the sessions of ${address} to end`, timeoutMs: stepTimeoutMs, seen });
}

async function warnOfStandbys({ sql }: Primary, own: string, lsn: string): Promise<void> {
  let behind: string[] = [];
  const haveIt = async (): Promise<boolean> => {
    behind = await sql.list(
      "select application_name from pg_stat_replication where flush_lsn < $1 and application_name <> $2",
      [lsn, own],
    );
    return behind.length === 0;
  };
  await poll(haveIt, { what: "the standbys", timeoutMs: standbysMs }).catch(() =>
    warn(`These standbys don't have the closing yet, so nobody may promote them: ${listed(behind)}.`),
  );
}

/** Returns a position in the WAL that lies after every commit of an application. */
export async function closePrimary(primary: Primary, name: string): Promise<string> {
  const { sql } = primary;
  // The closing is as safe as the server's other commits, so a primary that has lost its standbys can't be closed.
  await sql.query("set synchronous_commit = on; set lock_timeout = '5s'");
  await sql.query(closeSql(name), [], stepTimeoutMs);
  await endSessions(primary);
  const open = await sql.list(openSql);
  if (open.length > 0) {
    throw new Error(`somebody has created or opened the database ${listed(open)} meanwhile`);
  }
  // Its commit also flushes those that didn't wait for the disk.
  const { lsn } = await sql.row<{ lsn: string }>(
    "select pg_logical_emit_message(true, $1, 'takeover')::text as lsn",
    [closedSchema],
    stepTimeoutMs,
  );
  await warnOfStandbys(primary, name, lsn);
  return lsn;
}

/**
 * The closing refuses only new sessions. One that stayed on a standby would read frozen data, and could write after a
 * promotion. `lsn` is what `closePrimary` has returned. A standby that fails doesn't stop the takeover.
 */
export async function closeStandby(standby: OldServer, lsn: string): Promise<void> {
  using sql = standby.sql;
  const hasIt = async (): Promise<boolean> =>
    (await sql.query("select where pg_last_wal_replay_lsn() >= $1", [lsn], replayMs)).length > 0;
  try {
    await poll(hasIt, { what: "it to replay the closing", timeoutMs: replayMs });
    await endSessions(standby);
  } catch (error) {
    warn(
      `The old standby ${standby.address} may still serve the application, so stop it now: ${messageOf(error)}`,
    );
  }
}

/** Logical senders belong to a database, and copies and archivers replay nothing. */
const standbysSql = `select concat(r.application_name, ' at ', coalesce(host(r.client_addr), 'the socket'))
  from pg_stat_replication r join pg_stat_activity using (pid)
  where datid is null and replay_lsn is not null and not r.application_name ^@ '${namePrefix}'`;

/** Standbys are counted, because the address that one connects from needn't be the one in the URL. */
export async function judgeStandbys(primary: Primary): Promise<Finding[]> {
  const named = await findStandbys(primary);
  const streaming = await primary.sql.list(standbysSql);
  for (const standby of named) {
    using sql = standby.sql;
    streaming.push(...(await sql.list(standbysSql).catch(() => [])));
  }
  return warns(
    streaming.length > named.length,
    "standbys",
    `The URL leads to only ${named.length} of these standbys: ${listed(streaming)}. On the others, open sessions would outlast the takeover, and could write after a promotion.`,
    "List every standby in the URL, or stop the others before the takeover.",
  );
}

/** Undoes this machine's closing. Only for a machine that has no node. Returns false if there was none. */
export async function reopenPrimary({ logins, name }: State): Promise<boolean> {
  using primary = await findPrimary(logins, name);
  const { sql } = primary;
  // An earlier session may still be closing it, or be waiting for a synchronous standby.
  await sql.query(
    `select pg_terminate_backend(pid, $2) from pg_stat_activity
     where application_name = $1 and backend_type = 'client backend' and pid <> pg_backend_pid()`,
    [name, stepTimeoutMs],
  );
  const found = await sql.list(`${closedSchemaSql} and obj_description(n.oid, 'pg_namespace') = $1`, [name]);
  if (found.length > 0) {
    await sql.query("set synchronous_commit = local");
    await sql.query(reopenSql);
  }
  return found.length > 0;
}
