/**
 * A superuser who restores a dump evaluates CHECK constraints: those of a domain for each value in a default or in
 * statistics, and those that it adds to a table with rows. An application's own functions then run as their owner
 * (extension/src/workflows/owners_code.c). But a constraint can also call one of PostgreSQL's functions directly, and some
 * of those run SQL or change things with their caller's rights. A dump with such a constraint is not restored.
 */

/** They are volatile only because each call has another result. */
const harmless = "'clock_timestamp', 'timeofday', 'random', 'gen_random_uuid', 'uuidv4', 'uuidv7'";

/**
 * A query for one sentence, called `text`, about each such call. It looks at the constraints of all domains, and at those
 * of tables that have these ids.
 */
export const unsafeChecksSql = (ofTables: readonly number[] = []): string => `
  select distinct format('In the database %I, the %s calls %s, which would run with the rights of the superuser. Let it call a function of the role %I instead, which can then call that one.',
    current_database(), pg_describe_object(k.tableoid, k.oid, 0), p.oid::regprocedure, r.rolname) as text
  from pg_constraint k left join pg_type t on t.oid = contypid left join pg_class c on c.oid = conrelid
    join pg_roles r on r.oid = coalesce(typowner, relowner) and not r.rolsuper,
    regexp_matches(conbin::text, ':(?:op)?funcid ([0-9]+)', 'g') called
    join pg_proc p on p.oid = called[1]::oid join pg_language l on l.oid = prolang join pg_roles author on author.oid = proowner
  where contype = 'c' and (contypid <> 0 or convalidated and k.oid = any ('{${ofTables.join()}}'::oid[]))
    and (not has_function_privilege(r.oid, p.oid, 'execute') and provolatile <> 'i'
      or author.rolsuper and not prosecdef and lanname in ('internal', 'c')
        and (provolatile = 'v' and proname not in (${harmless}) or proname ~ '_to_xml'))
  order by 1`;
