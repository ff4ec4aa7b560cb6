/** Finds what keeps a database from leaving, and removes Quorate's objects from the catalogs of a stock server. */

import { hostPort } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { clusterRecordSchema, recordTable, settingsSchema } from "@quorate/config/cluster-record.ts";
import type { PeerAddress } from "@quorate/config/cohort-addresses.ts";
import { loginMethodSql } from "@quorate/config/login-roles.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import pg from "pg";
import { counted, say, warn } from "../report.ts";
import { refused } from "./stock-directory.ts";

const ourSchemas = "('quorate', 'quorate_cluster')";
const ourRoles = `select oid from pg_roles
  where rolname ~ '^quorate_(control|replication|gateway|monitor|upgrade|(login|former|rotating)_.+)$'`;
const ourSetting = "'^quorate\\w*\\.'";
const companyRoles = `select r.oid as member from pg_roles r where ${loginMethodSql("r.oid")} is not null`;
const isMember =
  "exists (select from pg_depend e where (e.classid, e.objid, e.deptype) = (d.classid, d.objid, 'e'))";

/** Nothing of a user's is ever dropped together with an object of ours. */
const obstaclesSql = `
  select case extname
      when 'quorate_sharding' then 'it is sharded, so it can only leave by a dump or a change feed'
      when 'quorate_materialized' then 'it has materialized tables: end them with "quorate workflow cancel"'
      else format('the stock installation lacks the extension %s: install it', extname) end as text
    from pg_extension where extname not in ('quorate', 'quorate_workflows')
      and (extname ~ '^quorate_' or extname not in (select name from pg_available_extensions))
  union
  select format('%s needs %s: change or drop it', pg_describe_object(classid, objid, objsubid), pg_describe_object(refclassid, refobjid, 0))
    from pg_depend d, pg_identify_object(refclassid, refobjid, 0) needed, pg_identify_object_as_address(classid, objid, 0) own
    where deptype = 'n' and needed.schema in ${ourSchemas} and own.object_names[1] not in ${ourSchemas}
      and own.object_names[1] !~ '^quorate(_cluster)?\\.' and not ${isMember}
      and not exists (select from pg_extension where extname in ('quorate_sharding', 'quorate_materialized'))
  union
  select format('%s is in the schema quorate: move it to another one', pg_describe_object(classid, objid, 0))
    from pg_depend d where refclassid = 'pg_namespace'::regclass and refobjid = to_regnamespace('quorate')
      and deptype = 'n' and classid <> 'pg_extension'::regclass and not ${isMember}
      and not exists (select from pg_extension where extname in ('quorate_sharding', 'quorate_materialized'))
  union
  select format('%s belongs to the role %s, or names it: change that', pg_describe_object(classid, objid, 0), refobjid::regrole)
    from pg_shdepend where deptype in ('o', 'r') and refobjid in (${ourRoles}) and classid <> 'pg_default_acl'::regclass
      and dbid in (0, (select oid from pg_database where datname = current_database()))`;

const workflowsSql = `select format('the workflow %s is not finished: complete or cancel it', name) as text
  from quorate.workflow_records where state not in ('complete', 'cancelled')`;

const warningsSql = `
  select 'its locale has another version on this machine, so run REINDEX DATABASE before you trust its indexes' as text
    from pg_database where datname = current_database() and datcollversion <> pg_database_collation_actual_version(oid)
  union
  select format('the collation %s has another version on this machine, so rebuild the indexes that use it', collname)
    from (select oid, collname, collversion from pg_collation
      where oid in (select unnest(indcollation::oid[]) from pg_index) offset 0) used
    where collversion <> pg_collation_actual_version(oid)
  union
  select format('the function %s seems to use the schema quorate, which is removed', oid::regprocedure)
    from pg_proc where prosrc ~* '\\mquorate\\.\\w+\\s*\\(' and pronamespace::regnamespace::text not in ${ourSchemas}`;

const serverWarningsSql = `
  select format('These roles had company logins, and need a password or a line in pg_hba.conf now: %s.', string_agg(member::regrole::text, ', ')) as text
    from (${companyRoles} order by 1) m having count(*) > 0
  union all
  select 'synchronous_commit is off in a setting. Quorate has ignored that, but stock PostgreSQL may lose the last commits in a crash.'
    where current_setting('synchronous_commit') = 'off'
      or exists (select from pg_db_role_setting, unnest(setconfig) each where each ~* '^synchronous_commit=(off|false|no|0)$')`;

const cleanDatabaseSql = `
  drop extension if exists quorate_workflows, quorate;
  drop schema if exists quorate;
  drop schema if exists quorate_cluster cascade;
  do $$ declare step text; begin
    for step in
      select format('drop owned by %s', oid::regrole) from (${ourRoles}) r
      union all
      -- A crash leaves the temporary functions of the sidecar's sessions behind.
      select format('drop function %s', oid::regprocedure) from pg_proc
        where probin = '$libdir/quorate' and pronamespace::regnamespace::text ~ '^pg_temp_'
      union all
      select format('alter routine %s reset %I', oid::regprocedure, split_part(each, '=', 1))
        from pg_proc, unnest(proconfig) each where each ~* ${ourSetting}
    loop execute step; end loop;
  end $$`;

const removePasswordsSql = `update pg_authid set rolpassword = null
  where rolpassword is not null and oid in (${ourRoles} union ${companyRoles})`;

const cleanServerSql = `
  update pg_db_role_setting set setconfig = array(select each from unnest(setconfig) each where each !~* ${ourSetting})
    where exists (select from unnest(setconfig) each where each ~* ${ourSetting});
  delete from pg_db_role_setting where cardinality(setconfig) = 0;
  do $$ declare own regrole; begin
    for own in ${ourRoles} loop execute format('drop role %s', own); end loop;
  end $$;
  select pg_replication_origin_drop(roname) from pg_replication_origin where roname ~ '^quorate_';
  select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name ~ '^quorate_'`;

const databasesSql = `select datname, datallowconn from pg_database
  where datname <> 'template0' and datconnlimit <> -2 order by 1`;

/** Users' event triggers would run as the superuser, and could refuse the removal. */
export const askStock = (server: LocalServer, sql: string, database = "postgres") =>
  localQuery(server, sql, {
    database,
    applicationName: "quorate leave",
    options: `${ownSession} -c event_triggers=off -c standard_conforming_strings=on`,
  });

async function textsOf(server: LocalServer, sql: string, database: string): Promise<string[]> {
  const rows = await askStock(server, sql, database);
  return rows.map(({ text }) => `In the database ${database}, ${text}.`).sort();
}

async function obstaclesIn(server: LocalServer, database: string): Promise<string[]> {
  const workflows = "select from pg_extension where extname = 'quorate_workflows'";
  const hasWorkflows = (await askStock(server, workflows, database)).length > 0;
  return textsOf(server, hasWorkflows ? `${obstaclesSql} union ${workflowsSql}` : obstaclesSql, database);
}

/** Only reads, so it works on a standby. Databases that accept no connections are checked when they are cleaned. */
export async function checkCatalogs(server: LocalServer, advice: string): Promise<void> {
  const obstacles: string[] = [];
  const warnings = (await askStock(server, serverWarningsSql)).map(({ text }) => String(text));
  for (const { datname, datallowconn } of await askStock(server, databasesSql)) {
    if (datallowconn === true) {
      obstacles.push(...(await obstaclesIn(server, String(datname))));
      warnings.push(...(await textsOf(server, warningsSql, String(datname))));
    }
  }
  if (obstacles.length > 0) {
    throw refused(`stock PostgreSQL can't take over yet. ${advice}\n  ${obstacles.join("\n  ")}`);
  }
  warnings.forEach(warn);
}

/** The cluster's settings and nodes as of the last replayed commit, which may be newer than the files of a backup. */
export async function recordedState(
  server: LocalServer,
): Promise<{ settings: Settings; nodes: PeerAddress[] }> {
  const exists =
    (await askStock(server, `select where to_regclass('${recordTable}') is not null`)).length > 0;
  const [row] = exists
    ? await askStock(
        server,
        `select record -> 'settings' as settings, record -> 'nodes' as nodes from ${recordTable}`,
      )
    : [];
  const nodes = clusterRecordSchema.shape.nodes.parse(row?.["nodes"] ?? []);
  return {
    settings: settingsSchema.parse(row?.["settings"] ?? {}),
    nodes: nodes.map(({ id, host, ports }) => ({ id, grpc: hostPort(host, ports.grpc) })),
  };
}

/** The cluster has refused these passwords, so they must not begin to count now. */
export async function removeUnusedPasswords(server: LocalServer): Promise<void> {
  await askStock(server, removePasswordsSql);
}

/** Comes after `removeUnusedPasswords()`. It can be repeated after an interruption, and applications may work meanwhile. */
export async function cleanCatalogs(server: LocalServer): Promise<void> {
  const databases = await askStock(server, databasesSql);
  for (const { datname, datallowconn } of databases) {
    const allow = (isAllowed: boolean) =>
      datallowconn === true ||
      askStock(
        server,
        `alter database ${pg.escapeIdentifier(String(datname))} allow_connections ${isAllowed}`,
      );
    await allow(true);
    try {
      const obstacles = datallowconn === true ? [] : await obstaclesIn(server, String(datname));
      if (obstacles.length > 0) {
        throw refused(
          `Quorate's objects can't be removed from a database that accepts no connections. Fix this, and run the command again.\n  ${obstacles.join("\n  ")}`,
        );
      }
      await askStock(server, cleanDatabaseSql, String(datname));
    } finally {
      await allow(false);
    }
  }
  await askStock(server, cleanServerSql);
  say(
    `Removed Quorate's extensions, schemas, roles and settings from ${counted(databases.length, "database")}.`,
  );
}
