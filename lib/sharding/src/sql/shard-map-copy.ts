/**
 * Pure: SQL that carries a shard's map into another major version (docs/internals/decisions.md#0023-upgrade-in-place). pg_upgrade refuses the columns of
 * our tables that name functions and schemas, and no dump has their rows or our internal triggers. So the map is saved
 * by names, and the new data gets the extension anew. All of it is for a superuser with the search path pg_catalog.
 */

const extensionSql = "(select oid from pg_extension where extname = 'quorate_sharding')";

/** An array of the statements that give an extension's objects the rights that users have changed. `extension`: its id. */
export const changedRightsSql = (extension: string): string => `array(
    with changed as (
      select case o.type when 'view' then 'table ' when 'function' then 'routine ' else o.type || ' ' end || o.identity as what, m.acl, m.owner
      from pg_depend d
      cross join lateral (
        select p.proacl, p.proowner from pg_proc p where p.tableoid = d.classid and p.oid = d.objid
        union all select c.relacl, c.relowner from pg_class c where c.tableoid = d.classid and c.oid = d.objid) m (acl, owner)
      cross join lateral pg_identify_object(d.classid, d.objid, 0) o
      left join pg_init_privs i on i.classoid = d.classid and i.objoid = d.objid and i.objsubid = 0
      where d.refclassid = 'pg_extension'::regclass and d.refobjid = ${extension} and d.deptype = 'e'
        and m.acl::text is distinct from i.initprivs::text)
    select s.line from (
      select 1, format('revoke all on %s from public, pg_monitor', c.what) from changed c
      union all
      select 2, format('grant %s on %s to %s %s', a.privilege_type, c.what,
        coalesce(nullif(a.grantee, 0)::regrole::text, 'public'), case when a.is_grantable then 'with grant option' end)
      from changed c, aclexplode(c.acl) a where a.grantee <> c.owner) s (step, line)
    order by s.step)`;

const asHex = (text: string): string =>
  Array.from(new TextEncoder().encode(text), (byte) => byte.toString(16).padStart(2, "0")).join("");

const asJson = (value: string): string => `convert_from('\\x${asHex(value)}'::bytea, 'UTF8')::jsonb`;

const isMemberSql = (catalog: string, id: string): string => `exists (select from pg_depend e
  where (e.classid, e.objid, e.deptype, e.refobjid) = (${catalog}, ${id}, 'e', ${extensionSql}))`;

/** In a sharded database: a `text` for each thing that keeps its map from being carried. `shards`: those that take part. */
export const mapObstaclesSql = (shards: readonly string[]): string => `
  select format('In the database %I, %s', current_database(), what) as text from (
    select 'the extensions have not been updated yet. See "quorate status".' from pg_extension
    where extname = 'quorate_sharding' and extversion = '1.0'
    union select format('the map names the shard %s, which is no member. Finish "quorate shard add" or "quorate shard remove".', name)
    from quorate.shards where not ${asJson(JSON.stringify(shards))} ? name::text
    union select 'a workflow moves rows. Complete it, or cancel it.' from quorate.moves
    union select format('%s needs the extension quorate_sharding. Drop it, and make it again afterwards.',
      pg_describe_object(d.classid, d.objid, 0))
    from pg_depend d
    where d.deptype = 'n' and d.refobjid >= 16384 and ${isMemberSql("d.refclassid", "d.refobjid")} and not ${isMemberSql("d.classid", "d.objid")}
      and not exists (select from pg_trigger g where (g.tableoid, g.oid) = (d.classid, d.objid) and g.tgisinternal)
      and not exists (select from pg_depend o
        where (o.classid, o.objid) = (d.classid, d.objid) and o.deptype in ('a', 'i') and ${isMemberSql("o.refclassid", "o.refobjid")})
  ) found (what)`;

const rowsSql = (query: string): string => `(select coalesce(jsonb_agg(r), '[]') from (${query}) r)`;
const nameSql = (table: string, column: string): string =>
  `(select attname from pg_attribute where (attrelid, attnum) = (${table}::oid, ${column}))`;
const numberSql = (table: string, column: string): string =>
  `(select attnum from pg_attribute where (attrelid, attname) = (${table}::oid, ${column}))`;

/** One `text`. No decision is carried: whoever still asks for one hears that it is unknown. */
export const saveMapSql = `select jsonb_build_object(
  'shard', (select to_jsonb(s) from quorate.shard s),
  'shards', ${rowsSql("table quorate.shards")},
  'tables', ${rowsSql(`select relation, kind, place, ${nameSql("relation", "key")} as key, key_type, moved_by is not null as was_moved,
    ${nameSql("relation", "follows")} as follows, parent, ${nameSql("parent", "referenced")} as referenced
    from quorate.tables where relation in (select oid from pg_class)`)},
  'functions', ${rowsSql("select * from quorate.functions f where f.function in (select oid from pg_proc)")},
  'schemas', ${rowsSql("select * from quorate.schemas s where s.schema in (select oid from pg_namespace)")},
  'blocks', ${rowsSql("select * from quorate.blocks where file = pg_relation_filenode(sequence)")},
  'awaited_parents', quorate.export_awaited_parents(),
  'far_keys', quorate.export_far_keys(),
  'ceiling', (select ceiling from quorate.clock),
  'since_ms', (select greatest(since_ms, (select max(begun_ms) + 1 from quorate.decisions)) from quorate.decisions_kept),
  'lease', pg_sequence_last_value('quorate.oid_leases'),
  'rights', ${changedRightsSql(extensionSql)})::text as text`;

/** Drops the extension and its triggers. This destroys the map, so it must only run in a copy. */
export const dropMapSql = `do $$
declare
  command text;
begin
  for command in select format('drop trigger %I on %s', tgname, tgrelid::regclass) from pg_trigger
    where tgisinternal and ${isMemberSql("'pg_proc'::regclass::oid", "tgfoid")}
  loop
    execute command;
  end loop;
  drop extension quorate_sharding;
end $$`;

/** `identifiers`: the new one of each shard. The map's version rises, so gateways read it again. */
export const loadMapSql = (saved: string, identifiers: Readonly<Record<string, string>>): string => `do $$
declare
  saved jsonb := ${asJson(saved)};
  identifiers jsonb := ${asJson(JSON.stringify(identifiers))};
  own record;
begin
  create extension if not exists quorate_sharding cascade;
  select * into own from jsonb_populate_record(null::quorate.shard, saved->'shard');
  if identifiers->>own.name is distinct from quorate.own_identifier() then
    raise 'this server is not the new shard %', own.name;
  end if;
  insert into quorate.shards select s.name, identifiers->>s.name, s.low, s.more
  from jsonb_populate_recordset(null::quorate.shards, saved->'shards') s;
  insert into quorate.tables (relation, kind, place, key, key_type, moved_by, follows, parent, referenced)
  select t.relation, t.kind, t.place, ${numberSql("t.relation", "t.key")}, t.key_type, case when t.was_moved then pg_current_xact_id() end,
    ${numberSql("t.relation", "t.follows")}, t.parent, ${numberSql("t.parent", "t.referenced")}
  from jsonb_to_recordset(saved->'tables')
    t (relation regclass, kind text, place name, key name, key_type text, was_moved boolean, follows name, parent regclass, referenced name);
  insert into quorate.functions select * from jsonb_populate_recordset(null::quorate.functions, saved->'functions');
  insert into quorate.schemas select * from jsonb_populate_recordset(null::quorate.schemas, saved->'schemas');
  insert into quorate.blocks select b.sequence, pg_relation_filenode(b.sequence), b.low, b.high
  from jsonb_populate_recordset(null::quorate.blocks, saved->'blocks') b;
  perform quorate.import_awaited_parents(saved->'awaited_parents');
  perform quorate.mark_far(quorate.foreign_keys_named(saved->'far_keys'));
  perform setval('quorate.oid_leases', (saved->>'lease')::bigint);
  delete from quorate.clock;
  perform quorate.become_added_shard(own.name, jsonb_populate_record(null::quorate.shard, saved->'shard'));
  update quorate.clock set ceiling = (saved->>'ceiling')::bigint;
  update quorate.decisions_kept set since_ms = (saved->>'since_ms')::bigint;
  update quorate.shard set low = own.low, high = own.high, more = own.more, version = own.version + 1;
  perform quorate.unguarded(command) from jsonb_array_elements_text(saved->'rights') command;
  perform quorate.announce_shard();
end $$`;

/** The numbers are text, because they have 64 bits. */
export type MapVersion = { readonly version: string; readonly schema_version: string };

export const mapVersionSql = "select version, schema_version from quorate.shard";

/**
 * For each shard of the side that is about to serve. `passed`: the other side's version. So no transaction can have
 * branches on both sides, and gateways read the identifiers of the shards again. This side's marks of unique values end
 * with that, and its blocks of ids are too old.
 */
export function beginServingSql(passed: MapVersion): string {
  const next = BigInt(passed.version) + 1n;
  return `update quorate.shard set version = ${next}, switched = ${next}, schema_version = ${BigInt(passed.schema_version)}, alike_from = 0, alike_to = 0;
    select quorate.announce_shard();
    select count(quorate.drop_blocks(s.seqrelid)) from pg_sequence s join pg_class c on c.oid = s.seqrelid where c.relpersistence <> 't'`;
}
