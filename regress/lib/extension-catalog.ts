/** All that our extensions have in a database, as lines without object ids. */

/** For the search path "pg_catalog". It also finds objects in our schema that belong to no extension. */
export const catalogSql = `
  with objects (catalog, id) as (
    select classid, objid from pg_depend where deptype = 'e' and refobjid in (select oid from pg_extension where extname ~ '^quorate')
    union select classid, objid from pg_depend where (refclassid, refobjid) = ('pg_namespace'::regclass, 'quorate'::regnamespace)
    union select 'pg_namespace'::regclass, 'quorate'::regnamespace),
  relations as (select * from pg_class where relnamespace = 'quorate'::regnamespace),
  all_objects (catalog, id) as (
    table objects
    union select 'pg_class'::regclass, oid from relations
    union select tableoid, oid from pg_constraint where connamespace = 'quorate'::regnamespace),
  rights (catalog, id, part, owner, acl) as (
    select tableoid, oid, 0, proowner, coalesce(proacl, acldefault('f', proowner)) from pg_proc
    union all select tableoid, oid, 0, relowner, coalesce(relacl, acldefault(case relkind when 'S' then 's' else 'r' end::"char", relowner)) from pg_class
    union all select tableoid, oid, 0, typowner, typacl from pg_type
    union all select tableoid, oid, 0, nspowner, nspacl from pg_namespace
    union all select tableoid, oid, 0, evtowner, null from pg_event_trigger
    union all select 'pg_class'::regclass, attrelid, attnum, null, attacl from pg_attribute where attacl is not null)
  select format('%s belongs to %s', pg_describe_object(catalog, id, 0),
    (select extname from pg_depend join pg_extension e on e.oid = refobjid where (classid, objid, deptype) = (catalog, id, 'e'))) from all_objects
  union all select format('%s has the owner %s and the rights %s', pg_describe_object(catalog, id, part), owner::regrole,
    array(select unnest(acl)::text order by 1)) from all_objects join rights using (catalog, id)
  union all select format('%s has the initial rights %s', pg_describe_object(catalog, id, objsubid), array(select unnest(initprivs)::text order by 1))
    from all_objects join pg_init_privs on (classoid, objoid) = (catalog, id)
  union all select format('%s has the comment %L', pg_describe_object(catalog, id, objsubid), description)
    from all_objects join pg_description on (classoid, objoid) = (catalog, id)
  union all select format('extension %s', (extname, extversion, extowner::regrole, extrelocatable, extconfig::regclass[], extcondition,
    array(select pg_describe_object(refclassid, refobjid, 0) from pg_depend where (classid, objid) = (e.tableoid, e.oid) order by 1)))
    from pg_extension e where extname ~ '^quorate'
  union all select case prokind when 'a' then (select a::text from pg_aggregate a where aggfnoid = p.oid) else pg_get_functiondef(oid) end
    from pg_proc p where pronamespace = 'quorate'::regnamespace
  union all select format('relation %s', (relname, relkind, relpersistence, reloptions, relrowsecurity, relforcerowsecurity, relreplident,
    pg_get_viewdef(oid), pg_get_indexdef(oid), pg_get_partkeydef(oid),
    (select (seqtypid, seqstart, seqincrement, seqmin, seqmax, seqcache, seqcycle) from pg_sequence where seqrelid = r.oid))) from relations r
  union all select format('rows of %s: %s', relname, query_to_xml('table ' || oid::regclass, true, true, '')) from relations where relkind = 'r'
  union all select format('column %s', (relname, attnum, attname, format_type(atttypid, atttypmod), attcollation::regcollation, attnotnull,
    attidentity, attgenerated, attstorage, attoptions, pg_get_expr(adbin, adrelid)))
    from relations r join pg_attribute on attrelid = r.oid left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum) where attnum > 0
  union all select format('constraint %s', (conrelid::regclass, conname, pg_get_constraintdef(oid)))
    from pg_constraint where connamespace = 'quorate'::regnamespace
  union all select format('type %s', (typname, typtype, format_type(typbasetype, typtypmod), typnotnull, typdefault,
    array(select enumlabel from pg_enum where enumtypid = t.oid order by enumsortorder))) from pg_type t where typnamespace = 'quorate'::regnamespace
  union all select format('%s %s', pg_get_triggerdef(g.oid), tgenabled) from pg_trigger g join relations r on r.oid = tgrelid where not tgisinternal
  union all select pg_get_ruledef(w.oid) from pg_rewrite w join relations r on r.oid = ev_class where ev_type <> '1'
  union all select format('policy %s', p) from pg_policies p where schemaname = 'quorate'
  union all select format('event trigger %s', (evtname, evtevent, evtfoid::regproc, evtenabled, evttags)) from pg_event_trigger`;
