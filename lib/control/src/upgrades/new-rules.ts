/**
 * The stored objects of sharded databases that a newer release treats differently. A change that adds such a rule adds a
 * row here. The queries run before the upgrade, so they use only what version 1.0 of the extension's SQL has. They read
 * the words of functions, and would rather name one too many.
 */

import { compareSqlVersions } from "@quorate/config/sql-versions.ts";
import { beganAtFirstVersionSql } from "@quorate/sharding/sql/shard-map-copy.ts";

export type Affected = { readonly database: string; readonly object: string; readonly rule: string };

/** Runs a query as a superuser on the leader of one shard. */
export type Ask = (sql: string, database: string) => Promise<readonly Record<string, unknown>[]>;

type Rule = {
  /** The version of the extension's SQL in the release that has brought the rule. */
  readonly since: string;
  /** The objects differ between shards. Definitions are the same on all, so only home names them. */
  readonly isPerShard?: true;
  readonly text: string;
  /** Gives one column, which describes each object. */
  readonly sql: string;
};

const commonSql = String.raw`with recursive
  tables as (
    select c.oid, lower(c.relname) as word, c.relpersistence, coalesce(t.kind, 'single') as kind, t.key
    from pg_class c join quorate.user_schemas n on n.oid = c.relnamespace left join quorate.tables t on t.relation = c.oid
    where c.relkind in ('r', 'p')),
  sources as (
    select p.oid, lower(p.proname) as word, p.provolatile, p.proargnames, f.function is not null as is_declared, f.position,
      lower(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)) as source
    from pg_proc p join quorate.user_schemas n on n.oid = p.pronamespace left join quorate.functions f on f.function = p.oid
    where not exists (select from pg_depend d where (d.classid, d.objid, d.deptype) = (p.tableoid, p.oid, 'e'))),
  code as materialized (
    select s.*, format('function %s', s.oid::regprocedure) as name, regexp_split_to_array(s.source, '[^\w$]+') as words from sources s),
  uses as (select distinct c.oid as function, t.oid as relation, t.kind from code c, unnest(c.words) w join tables t on t.word = w),
  triggers as (
    select g.tgfoid, g.tgtype, g.tgrelid, format('trigger "%s" on %s', g.tgname, t.oid::regclass) as name
    from pg_trigger g join tables t on t.oid = g.tgrelid and t.kind = 'sharded' where not g.tgisinternal and g.tgparentid = 0),
  called (oid) as (
    select c.oid from code c where c.is_declared
    union select h.oid from called join code c using (oid) join code h on h.word = any (c.words))`;

const usesKind = (kind: string): string => `c.oid in (select function from uses where kind = '${kind}')`;

/** The database is older than version 1.2 of the SQL: see sql/updates/quorate_sharding--1.2--1.3.sql. */
const hadOwnIdsSql = `not exists (select from pg_type first, pg_type later
  where first.oid = 'quorate.decisions'::regtype and later.oid = to_regtype('quorate.first_objects') and first.xmin = later.xmin)`;

const rules: readonly Rule[] = [
  {
    since: "1.1",
    text: "These statement triggers keep firing once on each shard. One that is created again, or that notifies or writes a single table, fails with 0A000 if its result could differ from one server's.",
    sql: "select g.name from triggers g join code c on c.oid = g.tgfoid where g.tgtype & 1 = 0 and not c.is_declared",
  },
  {
    since: "1.1",
    text: "If declared code looks up another key than its own, that now takes a few round trips. It fails with QR012 only in a deferred trigger, and until all shards and gateways are upgraded.",
    sql: `select c.name from code c where c.is_declared and ${usesKind("sharded")}`,
  },
  {
    since: "1.1",
    text: "When declared code calls these undeclared functions, their statements that name no key and no id now ask all shards. Until all shards and gateways are upgraded, those fail with QR012.",
    sql: `select c.name from called join code c using (oid) where not c.is_declared and ${usesKind("sharded")}`,
  },
  {
    since: "1.1",
    text: "Code that runs on the shard of a key can insert into a single table. Any other use of one now takes a few round trips. Until all shards and gateways are upgraded it fails with QR011, also for the keys at home.",
    sql: `select c.name from code c where (c.position is not null or c.oid in (select tgfoid from triggers)) and ${usesKind("single")}`,
  },
  {
    since: "1.1",
    text: "A STABLE function that reads several shards now has the snapshot of its statement.",
    sql: `select c.name from code c where c.provolatile = 's' and not c.is_declared and ${usesKind("sharded")}`,
  },
  {
    since: "1.1",
    text: "A statement fails with 0A000 if it takes a value of these columns for the id of a table or a function.",
    sql: `select format('column %s.%I', t.oid::regclass, a.attname) from tables t join pg_attribute a on a.attrelid = t.oid
      where t.kind <> 'single' and a.attnum > 0 and a.atttypid = 'oid'::regtype`,
  },
  {
    since: "1.1",
    isPerShard: true,
    text: "A subscription can no longer write a sharded or reference table.",
    sql: `select distinct format('subscription "%s"', s.subname)
      from pg_subscription s join pg_subscription_rel r on r.srsubid = s.oid join tables t on t.oid = r.srrelid where t.kind <> 'single'`,
  },
  {
    since: "1.2",
    isPerShard: true,
    text: "As in release 0.1, clients that bypass the gateway get this shard's rows and changes without asking. To refuse them, set quorate_sharding.one_shard to off for the database.",
    sql: `select name from (
        select format('database "%s"', current_database())
        union all
        select format('replication slot "%s"', slot_name) from pg_replication_slots
        where database = current_database() and not starts_with(slot_name, 'quorate_')) o (name)
      where ${beganAtFirstVersionSql}`,
  },
  {
    since: "1.2",
    text: "These sharded tables become logged, so that a failover can't remove a part of their rows. The upgrade's restarts empty them one shard after the other, so truncate them afterwards. A table that would then join a publication stays unlogged.",
    sql: "select format('unlogged table %s', t.oid::regclass) from tables t where t.kind = 'sharded' and t.relpersistence = 'u'",
  },
  {
    since: "1.2",
    text: "These functions are declared for an argument that they seem to compare with an id instead of the key. If they use it for nothing else, they count as undeclared.",
    sql: String.raw`select c.name from code c,
        lateral (select format('(\$%s\M|\m%s\M)', c.position + 1, coalesce(nullif(regexp_replace(lower(a.name), '\W', '.', 'g'), ''), '\$0'))
          from quorate.arguments(c.oid) a where a.position = c.position) p (argument),
        lateral (
          select bool_or(a.attnum = t.key) as with_key, count(*) as columns
          from uses u join tables t on t.oid = u.relation join pg_attribute a on a.attrelid = t.oid and a.attnum > 0,
            regexp_replace(lower(a.attname), '\W', '.', 'g') pattern
          where u.function = c.oid and t.kind = 'sharded' and replace(c.source, '"', '') ~
            format('\m%1$s\s*=\s*(\w+\.)?%2$s|%2$s\s*=\s*(\w+\.)?%1$s\M', pattern, p.argument)) compared
      where compared.columns > 0 and compared.with_key is not true`,
  },
  {
    since: "1.2",
    text: "If these triggers or their functions use other tables, or send varying notifications, INSERT and COPY write the rows in their given order, which is slower.",
    sql: `select g.name from triggers g join code c on c.oid = g.tgfoid
      where g.tgtype & 1 <> 0 and g.tgtype & 20 <> 0 and (c.words && '{notify,pg_notify,execute}' or ${usesKind("single")}
        or exists (select from code h where h.provolatile = 'v' and h.oid <> c.oid and h.word = any (c.words)))`,
  },
  {
    since: "1.2",
    text: "These functions read FOUND or ROW_COUNT. They fail with 0A000 if a single table's trigger skips a row that they insert from another shard.",
    sql: `select c.name from code c where c.words && '{found,row_count}' and exists (
      select from uses u join pg_trigger g on g.tgrelid = u.relation where u.function = c.oid and u.kind = 'single' and g.tgtype & 7 = 7)`,
  },
  {
    since: "1.2",
    text: "ENABLE TRIGGER now reads the tables of these foreign keys, and fails with 23503 if a row has another key than its parent. So does a load with session_replication_role.",
    sql: `select format('foreign key "%s" of %s', k.conname, t.oid::regclass)
      from pg_constraint k join tables t on t.oid = k.conrelid join tables p on p.oid = k.confrelid
      where (t.kind, p.kind) = ('sharded', 'sharded') and k.convalidated and k.conparentid = 0 and t.key <> all (k.conkey)`,
  },
  {
    since: "1.2",
    text: "A statement now fails with 0A000 if the action of a foreign key fires these statement triggers on several shards, and the result could differ from one server's. They may copy the rows of their transition tables, group them by the key, test them with EXISTS, and send a constant notification. To let one fire on each shard, declare its function with quorate.shard_function(function, NULL).",
    sql: `select g.name from triggers g join sources c on c.oid = g.tgfoid
      where g.tgtype & 1 = 0 and not c.is_declared and exists (
        select from pg_constraint k where k.conrelid = g.tgrelid and k.contype = 'f' and (
          g.tgtype & 8 <> 0 and k.confdeltype = 'c' or
          g.tgtype & 16 <> 0 and (k.confdeltype in ('n', 'd') or k.confupdtype in ('c', 'n', 'd'))))`,
  },
  {
    since: "1.3",
    text: "These objects may have stored the transaction ids that each shard gave before release 0.3. New ids will be above those, so the first statement that asks for one waits until the first shard has skipped the ids in between.",
    sql: String.raw`select name from (
        select c.name, c.source from code c
        union all
        select format('column %s.%I', t.oid::regclass, a.attname), pg_get_expr(d.adbin, d.adrelid)
        from tables t join pg_attrdef d on d.adrelid = t.oid join pg_attribute a on (a.attrelid, a.attnum) = (d.adrelid, d.adnum)
        where t.kind = 'sharded') o (name, source)
      where source ~ '\m(txid_current|pg_current_xact_id)(_if_assigned)?\M' and ${hadOwnIdsSql}`,
  },
];

const databasesSql = `select datname from pg_database d where datallowconn and exists (
  select from pg_db_role_setting s where s.setdatabase = d.oid and 'quorate.sharded=on' = any (s.setconfig)) order by 1`;

const versionSql = `select extversion, (select name = home from quorate.shard) as is_home
  from pg_extension where extname = 'quorate_sharding'`;

export async function affectedObjects(ask: Ask): Promise<Affected[]> {
  const found: Affected[] = [];
  for (const { datname } of await ask(databasesSql, "postgres")) {
    const database = String(datname);
    const [{ extversion, is_home: isHome } = {}] = await ask(versionSql, database);
    const isNew = ({ since, isPerShard }: Rule): boolean =>
      compareSqlVersions(String(extversion), since) < 0 && (isPerShard === true || isHome === true);
    const selects = rules.flatMap((rule, at) =>
      isNew(rule) ? `select ${at} as rule, object collate "C" from (${rule.sql}) o (object)` : [],
    );
    const rows =
      selects.length === 0
        ? []
        : await ask(`set jit = off; ${commonSql} ${selects.join(" union all ")} order by 1, 2`, database);
    for (const { rule, object } of rows) {
      found.push({ database, object: String(object), rule: rules[Number(rule)]?.text ?? "" });
    }
  }
  return found;
}

/** Each rule once, with its objects below it. Pure. */
export function describeAffected(affected: readonly Affected[]): string[] {
  return [...Map.groupBy(affected, ({ database }) => database)].flatMap(([database, own]) => [
    `New rules affect objects in the database "${database}":`,
    ...[...Map.groupBy(own, ({ rule }) => rule)].flatMap(([rule, objects]) => [
      `  ${rule}`,
      ...objects.map(({ object }) => `    ${object}`),
    ]),
  ]);
}
