/** What the catalogs say about a table that is to be copied. The sessions' search path makes all names qualified. */
import type pg from "pg";
import { refused, withTimescale } from "./part.ts";

export type Column = {
  /** Quoted, like `collation`. */
  readonly name: string;
  readonly type: string;
  readonly collation: string | null;
  /** Its type is PostgreSQL's own, and its values don't name other objects. */
  readonly isPlain: boolean;
  readonly isGenerated: boolean;
};

/** A default, a constraint or an index. `sql` follows `head` and the copy's name. It is null if it can't be copied. */
export type Addition = { readonly what: string; readonly head: string; readonly sql: string | null };

export type TableFacts = {
  readonly owner: string;
  readonly schemaOwner: string;
  readonly hasRowSecurity: boolean;
  readonly forcesRowSecurity: boolean;
  readonly encoding: string;
  readonly bytes: number;
  readonly children: number;
  readonly columns: readonly Column[];
  readonly additions: readonly Addition[];
};

const tableSql = `select c.oid, relkind, pg_get_userbyid(relowner) as owner, pg_get_userbyid(nspowner) as "schemaOwner",
    relrowsecurity as "hasRowSecurity", relforcerowsecurity as "forcesRowSecurity", getdatabaseencoding() as encoding
  from pg_class c join pg_namespace n on n.oid = relnamespace where c.oid = to_regclass($1)`;

const similarSql = `select oid::regclass::text as name from pg_class
  where lower(relname) = lower($1) and relkind in ('r', 'p', 'm') order by 1 limit 10`;

const familySql = `with recursive family (oid) as (
    select $1::oid union select inhrelid from pg_inherits join family on inhparent = oid)
  select oid::regclass::text as name, relkind, relpersistence, pg_total_relation_size(oid)::float8 as bytes,
    relnamespace = to_regnamespace('_timescaledb_internal') as "isChunk"
  from family join pg_class using (oid) where relpersistence <> 't'`;

const columnsSql = `select quote_ident(attname) as name, format_type(atttypid, atttypmod) as type,
    nullif(attcollation, typcollation)::regcollation::text as collation, attgenerated <> '' as "isGenerated",
    atttypid < 16384 and typname !~ '^_?(reg|aclitem)' as "isPlain"
  from pg_attribute join pg_type t on t.oid = atttypid
  where attrelid = $1 and attnum > 0 and not attisdropped order by attnum`;

/** A column that draws from a sequence becomes an identity column, whose own sequence continues where that one was. */
const additionsSql = `with columns as (
    select a.*, d.oid as default_id, pg_get_expr(adbin, adrelid) as expression
    from pg_attribute a left join pg_attrdef d on (adrelid, adnum) = (attrelid, attnum)
    where attrelid = $1 and attnum > 0 and not attisdropped)
  select 1, 'the NOT NULL constraints' as what, 'alter table' as head,
    string_agg(format('alter %I set not null', attname), ', ') as sql
  from columns where attnotnull having count(*) > 0
  union all
  select 2, format('the default of %I', attname), 'alter table', case
      when attidentity = '' and expression !~ 'nextval' then format('alter %I set default %s', attname, expression)
      when attidentity <> '' or expression ~ '^nextval[(]''([^'']|'''')*''::regclass[)]$' then (
        select format('alter %I add generated %s as identity (start %s increment %s)', attname,
          case attidentity when 'a' then 'always' else 'by default' end,
          coalesce(pg_sequence_last_value(seqrelid)::numeric + seqincrement, seqstart), seqincrement)
        from pg_sequence join pg_depend on (classid, objid, refobjid) = ('pg_attrdef'::regclass, default_id, seqrelid)
          or (classid, objid, refobjid, refobjsubid, deptype) = ('pg_class'::regclass, seqrelid, attrelid, attnum, 'i')
        limit 1) end
  from columns where attgenerated = '' and (attidentity <> '' or expression is not null)
  union all
  select 3, format('the constraint %I', conname), 'alter table',
    'add ' || case contype when 'c' then format('constraint %I ', conname) else '' end || pg_get_constraintdef(oid)
  from pg_constraint where conrelid = $1 and contype in ('c', 'p', 'u', 'x')
  union all
  select 4, format('the index %I', relname), format('create %sindex on', uniqueness),
    substr(pg_get_indexdef(indexrelid), 1 + length(format('CREATE %sINDEX %I ON %s%s ', uniqueness, relname,
      case relkind when 'I' then 'ONLY ' end, indrelid::regclass)))
  from pg_index join pg_class c on c.oid = indexrelid, concat(case when indisunique then 'unique ' end) as uniqueness
  where indrelid = $1 and indisvalid
    and not exists (select from pg_constraint where conindid = indexrelid and contype in ('p', 'u', 'x'))
  order by 1, 2`;

/** Throws if the table wasn't there, or if the backups don't have all its rows. `table` is quoted, and `bare` isn't. */
export async function readTable(past: pg.Client, table: string, bare: string): Promise<TableFacts> {
  const [found] = (await past.query(tableSql, [table])).rows;
  if (found === undefined) {
    const similar = (await past.query(similarSql, [bare])).rows.map(({ name }) => name);
    const todo =
      similar.length > 0 ? `Did you mean ${similar.join(" or ")}?` : "Check its name and --database";
    throw refused(`there was no table ${table} at that moment. ${todo}`);
  }
  if (!["r", "p", "m"].includes(found.relkind)) {
    throw refused(`${table} had no rows of its own: name a table or a materialized view`);
  }
  const family = (await past.query(familySql, [found.oid])).rows;
  for (const { name, relkind, relpersistence, isChunk } of family) {
    if (isChunk) {
      throw withTimescale(table);
    }
    if (relkind === "f" || relpersistence === "u") {
      throw refused(
        `${name} was ${relkind === "f" ? "a foreign" : "an unlogged"} table, so no backup has its rows`,
      );
    }
  }
  return {
    ...found,
    bytes: family.reduce((sum, { bytes }) => sum + bytes, 0),
    children: family.length - 1,
    columns: (await past.query(columnsSql, [found.oid])).rows,
    additions: (await past.query(additionsSql, [found.oid])).rows,
  };
}

/** A type, and those that it is made of. */
const partsSql = (type: string): string => `with recursive parts (oid) as (
    select ${type}
    union
    select unnest(array[typelem, typbasetype]
      || array(select atttypid from pg_attribute where attrelid = typrelid and attnum > 0)
      || array(select rngsubtype from pg_range where t.oid in (rngtypid, rngmultitypid)))
    from parts join pg_type t using (oid))`;

/** The columns of a superuser's table into whose types an ordinary role can put a CHECK, at any time. */
export const exposedColumnsSql = `select quote_ident(own.attname) from pg_attribute own join pg_class c on c.oid = own.attrelid
  where c.oid = $1::regclass and own.attnum > 0 and (select rolsuper from pg_roles where oid = c.relowner)
    and exists (${partsSql("own.atttypid")}
      select from parts join pg_type using (oid) join pg_roles r on r.oid = typowner
      where typtype in ('d', 'c') and not rolsuper)
  order by own.attnum`;

/** One line for each part of a type, and for each label of an enum. */
const definitionSql = `${partsSql("to_regtype($1)::oid")}
  select row(t.oid::regtype, typtype, format_type(typbasetype, typtypmod), typnotnull, enumlabel,
    array(select row(attname, format_type(atttypid, atttypmod)) from pg_attribute
      where attrelid = typrelid and attnum > 0 and not attisdropped order by attnum),
    array(select pg_get_constraintdef(oid) from pg_constraint where contypid = t.oid and contype = 'c' order by 1))::text as line
  from parts join pg_type t using (oid) left join pg_enum on enumtypid = t.oid`;

/** Whether the type of that name still takes every value of the past, and changes none. */
export async function isSameType(past: pg.Client, present: pg.Client, type: string): Promise<boolean> {
  const linesIn = async (client: pg.Client): Promise<Set<string>> =>
    new Set((await client.query(definitionSql, [type])).rows.map(({ line }) => line));
  return (await linesIn(past)).isSubsetOf(await linesIn(present));
}
