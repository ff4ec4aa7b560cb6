/** What the catalogs of a source and a target say about the tables of a lane. */
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Server, Session } from "../server.ts";
import type { Conversions } from "./conversion.ts";
import type { Derivation } from "./derivation.ts";
import { type LanePlan, type RowFilter, sqlName, type TableName, type TablePlan } from "./plan.ts";

export type Column = {
  readonly name: string;
  /** As SQL writes it. */
  readonly type: string;
  readonly typeId: number;
  /** A length, or a precision. */
  readonly modifier: number;
  readonly isAlwaysIdentity: boolean;
  /** Its binary form means the same on every server. */
  readonly isPortable: boolean;
};

export type KeyColumn = {
  readonly name: string;
  /** The operator of its index. */
  readonly equals: string;
  /** For both operands, or nothing: the operators of enums take no domain. */
  readonly cast: string;
};

/** The first column of an index that has the usual order of its type. To read or compare its values runs no code of a user. */
export type OrderedColumn = {
  readonly name: string;
  /** Without a length. Of a domain, this is the type behind it, which has no checks. */
  readonly type: string;
  readonly typeId: number;
  readonly isBuiltIn: boolean;
  /** It begins the table's key, so it is never null. */
  readonly isKey: boolean;
  /** Of its operators, as SQL writes it. */
  readonly schema: string;
  /** Its COLLATE clause, or nothing. */
  readonly collate: string;
};

type Described = {
  /** As SQL writes it. */
  readonly name: string;
  /** For people. */
  readonly label: string;
  readonly id: number;
  readonly owner: string;
  /** Of its database. */
  readonly encoding: string;
  readonly bytes: number;
  /** An estimate; -1 if there is none. */
  readonly rows: number;
  /** Without generated ones. */
  readonly columns: readonly Column[];
  readonly generated: readonly string[];
  /** Those of them that aren't virtual. */
  readonly stored: readonly string[];
  /** The columns of string types, also generated ones. */
  readonly strings: readonly string[];
  /** The types of those columns for which a user's function may be the cast from a string. */
  readonly withCasts: readonly Pick<Column, "name" | "type">[];
  /** The replica identity, or with FULL the primary key. Empty: rows are found by all their values. */
  readonly key: readonly KeyColumn[];
  /** Those whose old values come with each change. The best one to read the table by is the first. */
  readonly ordered: readonly OrderedColumn[];
  /** The columns of indexes in which two rows can clash. None for an exclusion constraint, where unequal values clash, too. */
  readonly uniques: readonly (readonly string[])[];
  readonly isReferenced: boolean;
};

export type Table = {
  readonly source: Described;
  readonly target: Described;
  readonly filter: RowFilter | undefined;
  readonly sourceKey?: TablePlan["sourceKey"];
  readonly isOwn?: TablePlan["isOwn"];
  readonly derivation?: Derivation;
  readonly conversions?: Conversions | undefined;
};

const isPortableSql = (type: string): string =>
  `${type}.oid < 10000 and ${type}.typtype = 'b' and ${type}.typname !~ '^_?(reg|aclitem|gtsvector|pg_|xml|money)'`;

/** Of the attribute "a", behind all domains. */
export const baseTypeSql = `(
  with recursive under (id, depth) as (
    select a.atttypid, 0 union all
    select (select typbasetype from pg_type where oid = id), depth + 1 from under where id <> 0)
  select id from under where id <> 0 order by depth desc limit 1)`;

const isKeySql = `i.indimmediate and not i.indisexclusion
  and case c.relreplident when 'i' then i.indisreplident else i.indisprimary end
  and not exists (select from pg_attribute g where g.attrelid = c.oid and g.attnum = any (i.indkey) and g.attgenerated <> '')`;

/** Only a superuser can make a base type, or an operator class. Behind the key, many values in the order of the file are best. */
const orderedSql = `
  select json_build_object('name', a.attname, 'type', format_type(b.oid, -1), 'typeId', b.oid::int8, 'isBuiltIn', b.oid < 10000,
    'isKey', k.is_key, 'schema', o.oprnamespace::regnamespace::text, 'collate', concat((
      select format('collate %s.%I', collnamespace::regnamespace, collname) from pg_collation where oid = a.attcollation)))
  from pg_index i cross join lateral (select ${isKeySql} as is_key) k
  join pg_attribute a on a.attrelid = i.indrelid and a.attnum = i.indkey[0] and a.attgenerated = ''
  join pg_opclass l on l.oid = i.indclass[0] and l.opcmethod = (select oid from pg_am where amname = 'btree')
  join pg_amop m on (m.amopfamily, m.amoplefttype, m.amoprighttype, m.amopstrategy) = (l.opcfamily, l.opcintype, l.opcintype, 2)
  join pg_operator o on o.oid = m.amopopr and o.oprname = '<='
  join pg_type b on b.oid = ${baseTypeSql}
  where i.indrelid = c.oid and (k.is_key or c.relreplident = 'f') and i.indisvalid and i.indpred is null
    and has_schema_privilege(c.relowner, b.typnamespace, 'usage') and has_schema_privilege(c.relowner, o.oprnamespace, 'usage')
    and l.opcdefault and i.indcollation[0] = a.attcollation
    and (l.oid < 16384 and (b.typtype = 'e' or ${isPortableSql("b")}) or b.oid >= 16384 and b.typtype = 'b' and b.oid = l.opcintype)
  order by k.is_key desc, case when not k.is_key then (
      select (0.1 + abs(correlation)) * (1 - null_frac) * case when n_distinct < 0 then 1 else least(1, n_distinct / 1000) end
      from pg_stats s where (s.schemaname, s.tablename, s.attname) = ((select nspname from pg_namespace where oid = c.relnamespace), c.relname, a.attname)
        and not s.inherited) end desc nulls last, i.indexrelid`;

const describeSql = `
  select n.name, c.oid::regclass::text as label, c.oid as id, pg_get_userbyid(c.relowner) as owner, pg_table_size(c.oid)::float8 as bytes, c.reltuples as rows,
    getdatabaseencoding() as encoding,
    array(
      select json_build_object('name', a.attname, 'type', format_type(a.atttypid, a.atttypmod), 'typeId', a.atttypid::int8,
        'modifier', a.atttypmod, 'isAlwaysIdentity', a.attidentity = 'a',
        'isPortable', ${isPortableSql("t")})
      from pg_attribute a join pg_type t on t.oid = a.atttypid
      where a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped and a.attgenerated = '' order by a.attnum) as columns,
    array(select attname::text from pg_attribute where attrelid = c.oid and attgenerated <> '') as generated,
    array(select attname::text from pg_attribute where attrelid = c.oid and attgenerated = 's' order by 1) as stored,
    array(select attname::text from pg_attribute a join pg_type t on t.oid = a.atttypid where attrelid = c.oid and typcategory = 'S') as strings,
    array(
      select json_build_object('name', a.attname, 'type', format_type(a.atttypid, a.atttypmod))
      from pg_attribute a join pg_type t on t.oid = a.atttypid
      -- A domain has the casts and the output function of its base type. A JSON string would stay a string in JSON.
      where a.attrelid = c.oid and t.typoutput not in ('json_out'::regproc, 'jsonb_out'::regproc) and t.typoutput in (
        select b.typoutput from pg_cast k join pg_type b on b.oid = k.casttarget
        where k.oid >= 16384 and k.castmethod = 'f' and k.castsource = case b.typcategory when 'S' then 'text'::regtype else 'bpchar' end)) as "withCasts",
    array(
      select json_build_object('name', a.attname, 'equals', format('operator(%s.%s)', o.oprnamespace::regnamespace, o.oprname),
        'cast', case when l.opcintype = 'anyenum'::regtype then '::' || format_type(${baseTypeSql}, -1) else '' end)
      from pg_index i cross join generate_series(0, i.indnkeyatts - 1) k
      join pg_attribute a on a.attrelid = i.indrelid and a.attnum = i.indkey[k]
      join pg_opclass l on l.oid = i.indclass[k]
      join pg_amop m on (m.amopfamily, m.amoplefttype, m.amoprighttype, m.amopstrategy) = (l.opcfamily, l.opcintype, l.opcintype, 3)
      join pg_operator o on o.oid = m.amopopr
      where i.indrelid = c.oid and ${isKeySql}
      order by k) as key,
    array(${orderedSql}) as ordered,
    array(
      select to_json(array(select a.attname from unnest(i.indkey[:i.indnkeyatts - 1]) k left join pg_attribute a on (a.attrelid, a.attnum) = (c.oid, k)
        where not i.indisexclusion))
      from pg_index i where i.indrelid = c.oid and (i.indisunique or i.indisexclusion)) as uniques,
    -- pg_constraint has no index for this.
    exists (select from pg_depend d join pg_constraint f on f.oid = d.objid
      where (d.refclassid, d.refobjid, d.classid) = ('pg_class'::regclass, c.oid, 'pg_constraint'::regclass) and f.confrelid = c.oid offset 0) as "isReferenced"
  from unnest($1::text[]) with ordinality n (name, place) left join pg_class c on c.oid = to_regclass(n.name) and c.relkind = 'r'
  order by n.place`;

async function describe(client: Session, server: Server, names: readonly TableName[]): Promise<Described[]> {
  const rows: Described[] = (await client.query(describeSql, [names.map(sqlName)])).rows;
  const gone = rows.find(({ owner }) => owner === null);
  if (gone !== undefined) {
    throw materializerErrors.error(
      "tables_differ",
      `${server.name} no longer has the table ${gone.name}: give it its old name, or cancel the workflow`,
    );
  }
  return rows;
}

function requireColumns(wanted: Described, table: Described, server: Server): void {
  const lacking = wanted.columns.find(({ name }) => !table.columns.some((column) => column.name === name));
  if (lacking !== undefined) {
    throw materializerErrors.error(
      "tables_differ",
      `${table.label} on ${server.name} lacks the column "${lacking.name}" (${lacking.type}): make the same change on both sides`,
    );
  }
}

function requireTypes(source: Described, target: Described, server: Server): void {
  for (const { name, type } of source.columns) {
    const there = target.columns.find((column) => column.name === name)?.type;
    if (there !== type) {
      throw materializerErrors.error(
        "tables_differ",
        `the column "${name}" of ${source.label} is ${type}, but ${there} on ${server.name}: make the same change on both sides`,
      );
    }
  }
}

/** A row that is deleted on one source may be inserted on another, and the streams have no common order. */
function withKey(source: Described, name: string | undefined): Described {
  const { key } = source;
  return name === undefined || key.length === 0 || key.some((column) => column.name === name)
    ? source
    : { ...source, key: [...key, { name, equals: "is not distinct from", cast: "" }] };
}

export async function describeTables(
  from: { readonly server: Server; readonly client: Session },
  to: pg.Client,
  { target: server, tables, needsSameTypes }: LanePlan,
): Promise<Table[]> {
  const [sources, targets] = await Promise.all([
    describe(
      from.client,
      from.server,
      tables.map(({ source }) => source),
    ),
    describe(
      to,
      server,
      tables.map(({ target }) => target),
    ),
  ]);
  return tables.map(({ filter, derivation, conversions, sourceKey, isOwn }, at) => {
    const [source, target] = [withKey(sources[at] as Described, sourceKey), targets[at] as Described];
    if (derivation !== undefined) {
      return { source, target, filter, derivation };
    }
    requireColumns(source, target, server);
    requireColumns(target, source, from.server);
    if (needsSameTypes === true) {
      requireTypes(source, target, server);
    }
    return { source, target, filter, conversions, sourceKey, isOwn };
  });
}

export const nameList = (columns: readonly { readonly name: string }[]): string =>
  columns.map(({ name }) => pg.escapeIdentifier(name)).join(", ");

/**
 * Prepares `text` for a cast to that column's type, so that only the type's input function reads it. A cast from text may
 * be a function that does something else, as for regclass. A cast from bpchar would drop a string's last spaces. The way
 * through JSON uses no cast, but is slower.
 */
export function carried(
  { strings, withCasts }: Pick<Described, "strings" | "withCasts">,
  column: string,
  text: string,
): string {
  const type = withCasts.find(({ name }) => name === column)?.type;
  if (type !== undefined) {
    return `(select v from jsonb_to_record(jsonb_build_object('v', ${text})) as (v ${type}))`;
  }
  return strings.includes(column) ? text : `${text}::bpchar`;
}

/** A table brings its owner's functions with it, in constraints and indexes. They must not run as our superuser. */
export const actAs = (server: Server, owner = ""): string =>
  server.isOurs ? `set local quorate.act_as = ${pg.escapeLiteral(owner)};` : "";

/** Whether a statement has replaced the table's file since the reader's snapshot, which then sees no rows there. Locks it. */
export async function isRewritten(reader: pg.Client, { name }: Described): Promise<boolean> {
  await reader.query(`lock only ${name} in access share mode`);
  const sql = "select from pg_class where oid = $1::regclass and relfilenode = pg_relation_filenode(oid)";
  return (await reader.query(sql, [name])).rowCount === 0;
}
