/** The advisor's facts, from the catalogs of PostgreSQL 12 or later. No query waits for a table's lock for long. */
import { messageOf } from "@quorate/common";
import type { Counted, Facts } from "@quorate/sharding/advisor/index.ts";
import pg from "pg";
import { cliErrors } from "../error-codes.ts";
import { warn } from "../report.ts";
import type { Reader } from "./reader.ts";

const oldestVersion = 120_000;
const maxStatements = 2_000;
const longestStatement = 50_000;

const isOwn = (catalog: string, id: string): string => `
  n.nspname !~ '^(pg_|information_schema$|quorate($|_))' and not exists (
    select from pg_depend d where (d.classid, d.objid, d.deptype) = ('${catalog}'::regclass, ${id}, 'e'))`;

const shortName = (text: string): string => `regexp_replace(${text}::text, '^public[.]', '')`;
const relationName = (id: string): string =>
  `(select json_build_object('schema', nspname, 'relname', relname) from pg_class x join pg_namespace y on y.oid = x.relnamespace where x.oid = ${id})`;
const columnNames = (table: string, numbers: string): string =>
  `array(select a.attname::text from unnest(${numbers}) with ordinality u (number, place)
    join pg_attribute a on (a.attrelid, a.attnum) = (${table}, u.number) order by u.place)`;

/** Each table with its partitions and children. "root" stands for all of them. */
const family = `with recursive family (id, root, name) as (
    select c.oid, c.oid, ${shortName("c.oid::regclass")} from pg_class c join pg_namespace n on n.oid = c.relnamespace
    where c.relkind in ('r', 'p') and ${isOwn("pg_class", "c.oid")} and not exists (select from pg_inherits i where i.inhrelid = c.oid)
    union
    select i.inhrelid, f.root, f.name from family f join pg_inherits i on i.inhparent = f.id)`;

/** As quorate.key_type() and quorate.key_obstacles() decide it. */
const keyType = `(
  with recursive under (id, modifier, depth) as (
    select a.atttypid, a.atttypmod, 0
    union all select t.typbasetype, t.typtypmod, u.depth + 1 from under u join pg_type t on t.oid = u.id and t.typtype = 'd')
  select case
    when id in ('int2'::regtype, 'int4'::regtype, 'int8'::regtype) then 'integer'
    when id in ('uuid'::regtype, 'date'::regtype) then id::regtype::text
    when id = 'timestamp'::regtype and modifier in (-1, 6) then 'timestamp'
    when id = 'timestamptz'::regtype and modifier in (-1, 6) then 'timestamptz'
    when id in ('text'::regtype, 'varchar'::regtype)
      and not exists (select from pg_collation l where l.oid = a.attcollation and not l.collisdeterministic) then 'text' end
  from under order by depth desc limit 1)`;

const columns = `array(
  select json_build_object('name', a.attname, 'type', ${keyType}, 'isNullable', not a.attnotnull,
    'nullShare', case when not a.attnotnull then (
      select max(s.null_frac) from pg_class o join pg_namespace p on p.oid = o.relnamespace, lateral (
        select null_frac from pg_stats where (schemaname, tablename, attname) = (p.nspname, o.relname, a.attname) offset 0) s
      where o.oid = a.attrelid) end,
    'default', case
    when a.attgenerated <> '' then 'generated'
    when a.attidentity <> '' then 'drawn'
    when d.adbin is null then null
    when pg_get_expr(d.adbin, 0) ~ '^([a-z_]+[.])?(nextval|next_id|gen_random_uuid|uuid_generate_v4|uuidv[47])[(]' then 'drawn'
    when exists (
      select from regexp_matches(d.adbin::text, ':funcid ([0-9]+)', 'g') m join pg_proc p on p.oid = m[1]::oid where p.provolatile = 'v') then 'volatile'
    else 'fixed' end,
    'sequence', (
      select ${shortName("s.seqrelid::regclass")} from pg_sequence s where s.seqrelid in (
        select p.objid from pg_depend p
        where (p.classid, p.refclassid, p.refobjid, p.refobjsubid, p.deptype) = ('pg_class'::regclass, 'pg_class'::regclass, a.attrelid, a.attnum, 'i')
        union all
        select p.refobjid from pg_depend p where (p.classid, p.objid, p.refclassid) = (d.tableoid, d.oid, 'pg_class'::regclass))
      limit 1))
  from pg_attribute a left join pg_attrdef d on (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
  where a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped order by a.attnum)`;

/** The size of a table that somebody has locked is an estimate. */
const membersSql = `${family},
  locked as materialized (select relation from pg_locks where locktype = 'relation' and mode = 'AccessExclusiveLock'
    and database = (select oid from pg_database where datname = current_database())),
  published as materialized (select t.relid from pg_publication p, pg_get_publication_tables(p.pubname) t where p.pubname !~ '^quorate_'
    and exists (select from pg_replication_slots where plugin = 'pgoutput' and database = current_database() and slot_name !~ '^quorate_'))
  select f.name, f.id = f.root as "isRoot", n.nspname as schema, c.relname, c.relkind = 'p' as "isPartitioned",
    case when c.relkind <> 'r' then 0
      when c.oid in (select relation from locked) then c.relpages::float8 * current_setting('block_size')::int
      else coalesce(pg_relation_size(c.oid), 0) + coalesce(pg_relation_size(nullif(c.reltoastrelid, 0)), 0) end::float8 as bytes,
    case c.relkind when 'r' then greatest(c.reltuples, pg_stat_get_live_tuples(c.oid)) else 0 end::float8 as rows,
    pg_stat_get_tuples_inserted(c.oid)::float8 as inserts,
    (pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid) + pg_stat_get_tuples_deleted(c.oid))::float8 as writes,
    case when f.id = f.root then ${columns} end as columns,
    array(
      select json_build_object('name', x.relname, 'nullsAreEqual', coalesce((to_jsonb(i)->>'indnullsnotdistinct')::bool, false),
        'kind', case when i.indisexclusion then 'exclusion'
          when i.indpred is null and i.indexprs is null and i.indimmediate then 'whole' else 'partial' end,
        'columns', array(
          select a.attname from generate_series(0, i.indnkeyatts - 1) k join pg_attribute a on (a.attrelid, a.attnum) = (c.oid, i.indkey[k])
          where not i.indisexclusion or exists (
            select from pg_constraint e join pg_operator o on o.oid = e.conexclop[k + 1] where e.conindid = x.oid and e.conrelid = c.oid and o.oprname = '=')
          order by k))
      from pg_index i join pg_class x on x.oid = i.indexrelid
      where i.indrelid = c.oid and (i.indisunique or i.indisexclusion) and not x.relispartition order by x.relname) as uniques,
    array_remove(array[
      case when c.relpersistence = 'u' then 'unlogged' end,
      case when c.relkind = 'r' and exists (select from pg_index i where i.indrelid = c.oid and not i.indisvalid) then 'invalid index' end,
      case when c.oid in (select relid from published) or c.oid in (select srrelid from pg_subscription_rel) then 'replicated' end], null) as hindrances
  from family f join pg_class c on c.oid = f.id join pg_namespace n on n.oid = c.relnamespace order by f.name, f.id <> f.root, c.relname`;

const foreignKeysSql = `${family}
  select k.conname as name, f.name as table, p.name as parent, case when f.id <> f.root then ${relationName("f.id")} end as partition,
    ${columnNames("k.conrelid", "k.conkey")} as columns, ${columnNames("k.confrelid", "k.confkey")} as references,
    k.convalidated as "isValid", k.confdeltype = 'c' as cascades, k.condeferrable as "isDeferrable"
  from pg_constraint k join family f on f.id = k.conrelid join family p on p.id = k.confrelid
  where k.contype = 'f' and k.conparentid = 0 order by f.name, k.conkey, k.conname`;

const functionsSql = (isSharded: boolean, version: number): string => `
  select ${shortName("p.oid::regprocedure")} as name, n.nspname as schema, p.proname as relname, p.prorettype = 'trigger'::regtype as "isTrigger",
    case when l.lanname in ('sql', 'plpgsql') then ${version >= 140_000 ? "coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)" : "p.prosrc"} end as source,
    case p.provolatile when 'i' then 'immutable' when 's' then 'stable' else 'volatile' end as volatility,
    p.prosecdef or exists (select from unnest(p.proconfig) c where c like 'role=%') as "changesRole",
    ${isSharded ? "p.oid in (select function from quorate.functions)" : "false"} as "isDeclared"
  from pg_proc p join pg_namespace n on n.oid = p.pronamespace join pg_language l on l.oid = p.prolang
  where p.prokind in ('f', 'p') and p.prorettype <> 'event_trigger'::regtype and (${isOwn("pg_proc", "p.oid")}
    or n.nspname !~ '^(pg_|quorate)' and p.prosrc <> 'moddatetime' and p.oid in (select tgfoid from pg_trigger))
  order by 1`;

const triggersSql = `${family}
  select distinct g.tgname as name, f.name as table, ${shortName("g.tgfoid::regprocedure")} as function, g.tgtype & 1 = 1 as "isForRows",
    g.tgtype & 2 = 0 as "isAfter", g.tgtype & 28 = 0 as "isOnlyForTruncate", g.tgdeferrable as "isDeferrable"
  from pg_trigger g join family f on f.id = g.tgrelid where not g.tgisinternal and g.tgenabled in ('O', 'A') order by 2, 1`;

const hiddenQueriesSql = `${family}
  select h.kind, h.name, f.name as table, array(
    select distinct u.name from regexp_matches(h.tree, ':relid ([0-9]+)', 'g') m join family u on u.id = m[1]::oid) as uses
  from (
    select 'policy', polname, polrelid, concat(polqual, polwithcheck) from pg_policy
    union all select 'rule', rulename, ev_class, concat(ev_qual, ev_action) from pg_rewrite where ev_type <> '1') h (kind, name, owner, tree)
  join family f on f.id = h.owner order by 3, 2`;

const policiesSql = `${family}
  select p.polname as name, f.name as table, pg_get_expr(p.polqual, p.polrelid) as using, pg_get_expr(p.polwithcheck, p.polrelid) as check,
    p.polpermissive as "isPermissive", p.polcmd in ('*', 'r') as "isForReading", c.relrowsecurity as "isEnabled",
    array(select case r when 0 then 'public' else r::regrole::text end from unnest(p.polroles) r) as roles
  from pg_policy p join family f on f.id = p.polrelid and f.id = f.root join pg_class c on c.oid = f.id order by 2, 1`;

const viewsSql = `
  select n.nspname as schema, c.relname, case c.relkind when 'v' then pg_get_viewdef(c.oid) end as definition,
    array(select attname::text from pg_attribute where attrelid = c.oid and attnum > 0 order by attnum) as columns
  from pg_class c join pg_namespace n on n.oid = c.relnamespace where c.relkind in ('v', 'm') and ${isOwn("pg_class", "c.oid")}`;

/** Without a reset, counters are at least as old as the server. So a rate may be too high, but not too low. */
const serverSql = `select current_setting('server_version_num')::int as version, pg_is_in_recovery() as "isStandby",
  extract(epoch from now() - coalesce((select stats_reset from pg_stat_database where datname = current_database()), pg_postmaster_start_time()))::float8 as seconds,
  exists (select from pg_settings where name = 'default_transaction_isolation' and reset_val = 'serializable') or exists (
    select from pg_db_role_setting s left join pg_database d on d.oid = s.setdatabase
    where coalesce(d.datname = current_database(), true) and lower(s.setconfig::text) ~ 'default_transaction_isolation=serializable') as "isSerializable",
  exists (select from pg_class c join pg_namespace n on n.oid = c.relnamespace
    where (n.nspname, c.relname) = ('quorate', 'tables') and has_table_privilege(c.oid, 'select')) as "isSharded"`;

const placesSql = `select ${shortName("t.relation")} as name, case t.kind
    when 'sharded' then json_build_object('key', a.attname) when 'reference' then json_build_object('reference', true)
    else json_build_object('to', t.place) end as place
  from quorate.tables t
  left join pg_attribute a on a.attrelid = t.relation and a.attnum = coalesce(t.key, t.follows)`;

type Table = Facts["tables"][number];
type Member = Omit<Table, "partitions" | "place">;
type Server = {
  version: number;
  isStandby: boolean;
  seconds: number;
  isSerializable: boolean;
  isSharded: boolean;
};

function tableOf(members: readonly Member[], place: Table["place"]): Table {
  const [{ name, schema, relname, isPartitioned, columns }, ...rest] = members as [Member, ...Member[]];
  const sum = (field: "bytes" | "rows" | "writes" | "inserts"): number =>
    members.reduce((all, member) => all + member[field], 0);
  return {
    ...{ name, schema, relname, isPartitioned, columns, place },
    ...{ bytes: sum("bytes"), rows: sum("rows"), writes: sum("writes"), inserts: sum("inserts") },
    partitions: rest.map((each) => ({ schema: each.schema, relname: each.relname })),
    uniques: members.flatMap(({ uniques }) => uniques),
    hindrances: [...new Set(members.flatMap(({ hindrances }) => hindrances))],
  };
}

export async function readFacts(reader: Reader): Promise<Facts> {
  const [{ version, isStandby, seconds, isSerializable, isSharded }] = (await reader.ask<Server>(
    serverSql,
  )) as [Server];
  if (version < oldestVersion) {
    throw cliErrors.error("refused", "this command needs PostgreSQL 12 or later: restore a dump into one");
  }
  if (isStandby) {
    warn("warning: this server is a standby, which counts no writes. Ask the primary for their rates.");
  }
  const placed = isSharded ? await reader.ask<{ name: string; place: Table["place"] }>(placesSql) : [];
  if (placed.some(({ place }) => place !== null && "key" in place)) {
    warn("warning: sizes, writes and samples of tables that are sharded already are those of one shard.");
  }
  const places = new Map(placed.map(({ name, place }) => [name, place]));
  const members = Map.groupBy(await reader.ask<Member>(membersSql), ({ name }) => name);
  const views = await reader.ask<Facts["views"][number]>(viewsSql).catch((error: unknown) => {
    warn(`warning: the views were not read, so statements that use them don't count: ${messageOf(error)}`);
    return [];
  });
  const policies = await reader
    .ask<NonNullable<Facts["policies"]>[number]>(policiesSql)
    .catch((error: unknown) => {
      warn(
        `warning: the policies were not read, so those that use sharded tables count as obstacles: ${messageOf(error)}`,
      );
      return [];
    });
  return {
    seconds,
    isSerializable,
    tables: [...members].map(([name, own]) => tableOf(own, places.get(name) ?? null)),
    foreignKeys: await reader.ask(foreignKeysSql),
    functions: await reader.ask(functionsSql(isSharded, version)),
    triggers: await reader.ask(triggersSql),
    hiddenQueries: await reader.ask(hiddenQueriesSql),
    policies,
    views,
  };
}

/**
 * The most frequent ones that clients have sent to this database. That leaves out the deferred checks of foreign keys,
 * which PostgreSQL counts as top-level statements. On a node it also leaves out the role postgres, which runs workflows.
 */
export async function readStatements(reader: Reader): Promise<Counted[] | { problem: string }> {
  const [extension] = await reader.ask<{ schema: string }>(
    "select extnamespace::regnamespace::text as schema from pg_extension where extname = 'pg_stat_statements'",
  );
  if (extension === undefined) {
    return {
      problem:
        "this database lacks the view pg_stat_statements. Add it to shared_preload_libraries, run CREATE EXTENSION pg_stat_statements, and plan again after a usual day",
    };
  }
  const sql = `select left(query, ${longestStatement}) as text, sum(calls)::float8 as calls from ${extension.schema}.pg_stat_statements s
    where dbid = (select oid from pg_database where datname = current_database()) and query is not null
      and coalesce((to_jsonb(s)->>'toplevel')::bool, true)
      and query not like 'SELECT % x WHERE % OPERATOR(% FOR KEY SHARE OF x'
      and (pg_get_userbyid(userid) <> 'postgres' or current_setting('quorate.read_proof', true) is null)
    group by 1 order by 2 desc limit ${maxStatements}`;
  return reader.ask<Counted>(sql).then(
    (rows) =>
      rows.some(({ text }) => text === "<insufficient privilege>")
        ? {
            problem:
              "pg_stat_statements hides the statements of other roles. Grant this role pg_read_all_stats",
          }
        : rows,
    (error: unknown) =>
      error instanceof pg.DatabaseError
        ? { problem: `pg_stat_statements can't be read: ${error.message}` }
        : Promise.reject(error),
  );
}
