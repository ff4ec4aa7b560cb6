/**
 * A cluster's first database gets the extension quorate in single-user mode, with ids below 16384. pg_dump takes such an
 * extension for a built-in one, and leaves it out (selectDumpableExtension). A shard's planner takes such functions for
 * built-in ones, so home would plan differently from the others. Both end when the extension is made again.
 *
 * The low ids of the schema, the database and its owner stay. Dumps select those by name.
 */

/** Fails with 2BP01 if something depends on the extension. Rights that users have changed are carried over. */
export const recreateExtensionSql = `do $$
declare
  was oid := (select oid from pg_extension where extname = 'quorate' and oid < 16384);
  rights text[];
  command text;
begin
  if was is null then return; end if;
  rights := array(
    with changed as (
      select case o.type when 'view' then 'table ' else 'routine ' end || o.identity as what, m.acl, m.owner
      from pg_depend d
      cross join lateral (
        select p.proacl, p.proowner from pg_proc p where p.tableoid = d.classid and p.oid = d.objid
        union all select c.relacl, c.relowner from pg_class c where c.tableoid = d.classid and c.oid = d.objid) m (acl, owner)
      cross join lateral pg_identify_object(d.classid, d.objid, 0) o
      left join pg_init_privs i on i.classoid = d.classid and i.objoid = d.objid and i.objsubid = 0
      where d.refclassid = 'pg_extension'::regclass and d.refobjid = was and d.deptype = 'e'
        and m.acl::text is distinct from i.initprivs::text)
    select s.line from (
      select 1, format('revoke all on %s from public, pg_monitor', c.what) from changed c
      union all
      select 2, format('grant %s on %s to %s %s', a.privilege_type, c.what,
        coalesce(nullif(a.grantee, 0)::regrole::text, 'public'), case when a.is_grantable then 'with grant option' end)
      from changed c, aclexplode(c.acl) a where a.grantee <> c.owner) s (step, line)
    order by s.step);
  drop extension quorate;
  create extension quorate;
  foreach command in array rights loop
    execute command;
  end loop;
end $$`;
