/**
 * The SQL around pg_upgrade. It finds what pg_upgrade would silently lose, and prepares what it needs to see our
 * extension.
 */

import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { unsafeChecksSql } from "@quorate/common/postgres/unsafe-checks.ts";
import { computedIndexesSql } from "@quorate/config/locale.ts";
import { unfinishedWorkflowsSql } from "@quorate/proto/tables/workflow-records.ts";
import { dropMapSql, loadMapSql, mapObstaclesSql, saveMapSql } from "@quorate/sharding/sql/shard-map-copy.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";

export const longTimeoutMs = 24 * 3_600_000;

/** While the cluster `isRunning`, young distributed transactions are no obstacle, because the drain waits for them. */
const ofClusterSql = (isRunning: boolean): string => `
  select format('The tablespace %I is outside the data directory. Move its contents to pg_default, and drop it.', spcname) as text
  from pg_tablespace where spcname not in ('pg_default', 'pg_global')
  union all
  select format('The logical slot %s would be lost. Let its consumer catch up, and drop it.', slot_name)
  from pg_replication_slots where slot_type = 'logical' and not temporary
  union all
  select format('The transaction %L is prepared. Commit it, or roll it back.', gid) from pg_prepared_xacts
  where not (${isRunning} and gid like 'quorate:%' and prepared > now() - interval '10 s')`;

const workflowsSql = unfinishedWorkflowsSql(
  "format('The workflow %s is not finished. Complete it, or cancel it.', name) as text",
);

const ofDatabaseSql = `
  select distinct format('In the database %I, %s needs the view quorate.followers. Let it use quorate.get_followers().',
    current_database(), pg_describe_object(classid, objid, 0)) as text
  from pg_class v join pg_type t on t.oid = v.reltype join pg_depend d
    on (refclassid, refobjid) in ((v.tableoid, v.oid), (t.tableoid, t.oid), (t.tableoid, t.typarray))
  where v.oid = to_regclass('quorate.followers') and v.oid < 16384 and d.objid >= 16384`;

/**
 * A new cluster gets the extension in single-user mode, with ids like those of built-in objects. pg_dump leaves out such
 * an extension, and the next major version may use the ids of its view. Both get ordinary ids.
 */
const renumberSql = `do $$
declare
  was oid := (select oid from pg_extension where extname = 'quorate' and oid < 16384);
  fresh oid := pg_nextoid('pg_extension', 'oid', 'pg_extension_oid_index');
  granted record;
begin
  if was is null then return; end if;
  alter view quorate.followers rename to former_followers;
  execute 'create view quorate.followers as ' || pg_get_viewdef('quorate.former_followers');
  for granted in select a.* from pg_class, aclexplode(relacl) a where oid = 'quorate.former_followers'::regclass loop
    execute format('grant %s on quorate.followers to %s %s', granted.privilege_type,
      coalesce(nullif(granted.grantee, 0)::regrole::text, 'public'), case when granted.is_grantable then 'with grant option' end);
  end loop;
  alter extension quorate add view quorate.followers;
  alter extension quorate drop view quorate.former_followers;
  drop view quorate.former_followers;
  update pg_extension set oid = fresh where oid = was;
  update pg_depend set objid = fresh where (classid, objid) = ('pg_extension'::regclass, was);
  update pg_depend set refobjid = fresh where (refclassid, refobjid) = ('pg_extension'::regclass, was);
  update pg_description set objoid = fresh where (classoid, objoid) = ('pg_extension'::regclass, was);
end $$`;

/**
 * 17.12 gives each column a version, and stamps values of composite types with it. 18.6 is older, and its pg_upgrade fails
 * at every such column. The versions can be dropped only if no stored value has a stamp. An earlier leader may have
 * had 17.12, though this one hasn't.
 */
export const columnVersionsSetting = "composite_type_mismatch";

const stampedSql = `
  with recursive composite as (
    select oid from pg_type where typtype = 'c'
    union select whole from composite c join (
      select oid, unnest(array[typelem, typbasetype]) from pg_type
      union all select unnest(array[rngtypid, rngmultitypid]), rngsubtype from pg_range) t (whole, part) on part = c.oid)
  select format('In the database %I, %s.%I stores a composite type in a form that the new PostgreSQL does not know. Use its newest minor version.',
    current_database(), attrelid::regclass, attname) as text
  from pg_attribute join pg_class c on c.oid = attrelid
  where relkind in ('r', 'm', 'i') and c.oid >= 16384 and atttypid in (select oid from composite)
    and (current_setting('${columnVersionsSetting}', true) is not null
      or exists (select from pg_attribute where attoptions::text ~ 'pg_attver='))`;

const dropVersionsSql = `
  update pg_attribute set attoptions = (select array_agg(o) from unnest(attoptions) o where o !~ '^pg_attver=')
  where attoptions::text ~ 'pg_attver='`;

/**
 * Text search and pg_trgm of 18 lower letters by the database's provider, and those of 17 by its LC_CTYPE.
 * Each major version also has another Unicode. Any function may depend on these, and its index would then miss rows.
 */
const rebuildSql = `do $$
declare
  stale regclass;
begin
  for stale in ${computedIndexesSql} loop
    execute format('reindex index %s', stale);
  end loop;
end $$`;

async function ask(server: LocalServer, sql: string, database = "postgres"): Promise<string[]> {
  const options = `${ownSession} -c event_triggers=off`;
  const session = { database, options, applicationName: "quorate upgrade" };
  const rows = await localQuery(server, sql, { ...session, statementTimeoutMs: longTimeoutMs });
  return rows.map(({ text }) => String(text));
}

const openSql =
  "select datname as text from pg_database where datallowconn and datconnlimit <> -2 order by 1";

async function askEach(server: LocalServer, sql: string): Promise<string[]> {
  const texts: string[] = [];
  for (const database of await ask(server, openSql)) {
    texts.push(...(await ask(server, sql, database)));
  }
  return texts;
}

export function shardedIn(server: LocalServer): Promise<string[]> {
  return askEach(server, `select current_database() as text where exists (${isShardedSql})`);
}

export type Situation = {
  readonly keepsVersions: boolean;
  readonly isRunning: boolean;
  /** These are the shards that take part in the upgrade. */
  readonly shards: readonly string[];
};

export async function obstaclesIn(
  server: LocalServer,
  { keepsVersions, isRunning, shards }: Situation,
): Promise<string[]> {
  const workflows = await ask(server, "select from pg_extension where extname = 'quorate_workflows'");
  const ofMaps: string[] = [];
  for (const database of await shardedIn(server)) {
    ofMaps.push(...(await ask(server, mapObstaclesSql(shards), database)));
  }
  return [
    ...(workflows.length > 0 ? await ask(server, workflowsSql) : []),
    ...(await ask(server, ofClusterSql(isRunning))),
    ...(await askEach(server, ofDatabaseSql)),
    ...(await askEach(server, unsafeChecksSql({ hasStatistics: true }))),
    ...(keepsVersions ? [] : await askEach(server, stampedSql)),
    ...ofMaps,
  ];
}

/** The keys are the names of databases. */
export type Maps = ReadonlyMap<string, string>;

/** This must only ever run in a copy, because that is no shard any more afterwards. */
export async function takeMaps(copy: LocalServer): Promise<Maps> {
  const maps = new Map<string, string>();
  for (const database of await shardedIn(copy)) {
    maps.set(database, (await ask(copy, saveMapSql, database)).join());
    await ask(copy, dropMapSql, database);
  }
  return maps;
}

/** Returns the digest of each database's definitions. */
export async function putMaps(
  upgraded: LocalServer,
  maps: Maps,
  identifiers: Readonly<Record<string, string>>,
): Promise<Record<string, string>> {
  const digests: [string, string][] = [];
  for (const [database, saved] of maps) {
    await ask(upgraded, loadMapSql(saved, identifiers), database);
    digests.push([
      database,
      (await ask(upgraded, "select quorate.definitions_digest() as text", database)).join(),
    ]);
  }
  return Object.fromEntries(digests);
}

export async function hasComputedIndexes(server: LocalServer): Promise<boolean> {
  return (await askEach(server, computedIndexesSql)).length > 0;
}

export async function rebuildComputedIndexes(upgraded: LocalServer): Promise<void> {
  await askEach(upgraded, rebuildSql);
}

/** This must only ever run in a copy. */
export async function prepareCatalogs(copy: LocalServer, keepsVersions: boolean): Promise<void> {
  await askEach(copy, keepsVersions ? renumberSql : `${renumberSql}; ${dropVersionsSql}`);
}
