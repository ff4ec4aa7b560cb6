/**
 * Pure: SQL about the extension quorate_sharding. A sharded database has it for good. A plain one has it only while
 * "quorate alter" needs its shadow tables, and then its comment says so.
 */

/** quorate.init_shard() knows it, too. */
const temporary = "'only for quorate alter'";

const isTemporary = (oid: string): string =>
  `(pg_catalog.obj_description(${oid}, 'pg_extension') OPERATOR(pg_catalog.=) ${temporary}) IS TRUE`;

/** Has a row if the database is a shard, or is becoming one. Any role can run it, with any search path. */
export const isShardedSql = `SELECT FROM pg_catalog.pg_extension e
  WHERE e.extname OPERATOR(pg_catalog.=) 'quorate_sharding' AND NOT ${isTemporary("e.oid")}`;

/** Has a row if the database has the functions for shadow tables. */
export const hasShadowsSql = "select from pg_extension where extname = 'quorate_sharding'";

/** Adds the functions for shadow tables unless they exist. A superuser must run it in a transaction. */
export const addShadowsSql = `do $$
declare
  lacks_base boolean := not exists (select from pg_extension where extname = 'quorate');
  triggers text := current_setting('event_triggers');
begin
  if exists (${hasShadowsSql}) then return; end if;
  if exists (select from pg_namespace n join pg_roles r on r.oid = n.nspowner where n.nspname = 'quorate' and not r.rolsuper) then
    raise insufficient_privilege using message = 'schema "quorate" must belong to a superuser';
  end if;
  set local event_triggers = off;
  create extension quorate_sharding cascade;
  comment on extension quorate_sharding is ${temporary};
  if lacks_base then
    comment on extension quorate is ${temporary};
  end if;
  perform set_config('event_triggers', triggers, true);
  perform quorate.announce_shard();
end $$`;

/** Takes that back, unless a workflow needs it. What users' objects have come to depend on stays. */
export const removeShadowsSql = `do $$
begin
  if not exists (${hasShadowsSql} and ${isTemporary("oid")}) then return; end if;
  lock quorate.moves;
  if exists (select from quorate.moves) then return; end if;
  set local event_triggers = off;
  begin
    drop extension quorate_sharding;
  exception when dependent_objects_still_exist then
    return;
  end;
  if exists (select from pg_extension where extname = 'quorate' and ${isTemporary("oid")}) then
    begin
      drop extension quorate;
      drop schema quorate;
    exception when dependent_objects_still_exist then
      null;
    end;
  end if;
end $$`;

/** Options of a superuser's login, see extension/src/sharding/ddl/twin.c. */
export const asPlainOption = "-c quorate_sharding.as_plain=on -c quorate_sharding.one_shard=on";

/**
 * Until this transaction ends, a client's schema change terminates the session instead of waiting for it
 * (extension/src/workflows/give_way.c). It fails if one is under way.
 */
export const giveWaySql = "lock quorate.moves in exclusive mode nowait";

/**
 * Fails with 55P03 while a transaction is open whose definitions would get 40001 after our commit. Some applications
 * always have one, so each further try ignores more of the young ones. Tries are 500 ms apart, so one that
 * has stopped a try also stops the next.
 */
export const spareSnapshotsSql = (tries: number): string =>
  `select quorate.check_no_snapshot_older('${100 * (tries - 1)} ms')`;
