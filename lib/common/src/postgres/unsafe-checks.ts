/**
 * A superuser who restores a dump evaluates CHECK constraints: those that it adds to a table with rows, and those of a
 * domain for each value that it reads from text. An application's own functions then run as their owner
 * (extension/src/workflows/owners_code.c). But a constraint can also call one of PostgreSQL's functions directly, and some
 * of those run SQL or change things with their caller's rights. A dump that would evaluate such a call is not restored.
 */

/** They are volatile only because each call has another result. */
const harmless = `'clock_timestamp', 'timeofday', 'random', 'random_normal', 'array_sample', 'array_shuffle',
  'gen_random_uuid', 'uuidv4', 'uuidv7'`;

/**
 * The types whose values contain one of the domain of the constraint `k`, or whose own CHECK uses such a type. Reading a
 * literal checks the domain only if it is nested there, as in an array. Otherwise the check waits until the expression
 * runs, which in a restore only a late CHECK does.
 */
const holdersSql = `
  select k.contypid as type, false as is_nested
  union
  select y.oid, h.is_nested or y.typtype <> 'd'
  from holders h join pg_depend d on d.refclassid = 'pg_type'::regclass and d.refobjid = h.type
    left join pg_class x on d.classid = 'pg_class'::regclass and x.oid = d.objid
    left join pg_constraint o on d.classid = 'pg_constraint'::regclass and o.oid = d.objid
    join pg_type y on y.oid = case when d.classid = 'pg_type'::regclass then d.objid else coalesce(x.reltype, o.contypid) end`;

/**
 * Besides such literals, a restore reads the bounds of partitions, the value that old rows have for an added column, the
 * initial state of an aggregate, and statistics. A function's result may be what a table is partitioned or indexed by.
 */
const readsValuesSql = (hasStatistics: boolean, lateChecks: readonly number[]): string => `
  with recursive holders as (${holdersSql})
  select from holders h join pg_aggregate on h.type in (aggtranstype, aggmtranstype)
  union all
  select from holders h join pg_depend d on d.refclassid = 'pg_type'::regclass and d.refobjid = h.type
  where case d.classid
    when 'pg_type'::regclass then h.is_nested and exists (select from pg_type where oid = d.objid and typdefault is not null)
    when 'pg_class'::regclass then exists (
      select from pg_class x left join pg_attribute on attrelid = x.oid and attnum = d.objsubid
      where x.oid = d.objid and (relkind = 'p' or atthasmissing or h.is_nested and d.objsubid = 0
        or ${hasStatistics} and relkind not in ('v', 'c')))
    when 'pg_proc'::regclass then exists (
      select from pg_proc f where f.oid = d.objid and (h.is_nested and (proargdefaults is not null or prosqlbody is not null)
        or exists (select from pg_depend where refclassid = 'pg_proc'::regclass and refobjid = f.oid)))
    when 'pg_constraint'::regclass then h.is_nested or d.objid = any ('{${lateChecks.join()}}'::oid[])
    else h.is_nested end`;

export type Restore = {
  /** The ids of the constraints that it adds after their tables have got rows. */
  readonly lateChecks?: readonly number[];
  readonly hasStatistics: boolean;
};

/** A query for one sentence, called `text`, about each such call. */
export const unsafeChecksSql = ({ lateChecks = [], hasStatistics }: Restore): string => `
  select distinct format('In the database %I, the %s calls %s, which would run with the rights of the superuser. Let it call a function of the role %I instead, which can then call that one.',
    current_database(), pg_describe_object(k.tableoid, k.oid, 0), p.oid::regprocedure, r.rolname) as text
  from pg_constraint k left join pg_type t on t.oid = contypid left join pg_class c on c.oid = conrelid
    join pg_roles r on r.oid = coalesce(typowner, relowner) and not r.rolsuper,
    regexp_matches(conbin::text, ':(?:op)?funcid ([0-9]+)', 'g') called
    join pg_proc p on p.oid = called[1]::oid join pg_language l on l.oid = prolang join pg_roles author on author.oid = proowner
  where contype = 'c'
    and (not has_function_privilege(r.oid, p.oid, 'execute') and provolatile <> 'i'
      or author.rolsuper and not prosecdef and lanname in ('internal', 'c')
        and (provolatile = 'v' and proname not in (${harmless}) or proname ~ '_to_xml'))
    and (convalidated and k.oid = any ('{${lateChecks.join()}}'::oid[])
      or contypid <> 0 and exists (${readsValuesSql(hasStatistics, lateChecks)}))
  order by 1`;
