/**
 * A cluster's first database gets the extension quorate in single-user mode, with ids below 16384. pg_dump takes such an
 * extension for a built-in one, and leaves it out (selectDumpableExtension). A shard's planner takes such functions for
 * built-in ones, so home would plan differently from the others. Both end when the extension is made again.
 *
 * The low ids of the schema, the database and its owner stay. Dumps select those by name.
 */
import { changedRightsSql } from "@quorate/sharding/sql/shard-map-copy.ts";

/** Fails with 2BP01 if something depends on the extension. Rights that users have changed are carried over. */
export const recreateExtensionSql = `do $$
declare
  was oid := (select oid from pg_extension where extname = 'quorate' and oid < 16384);
  rights text[];
  command text;
begin
  if was is null then return; end if;
  rights := ${changedRightsSql("was")};
  drop extension quorate;
  create extension quorate;
  foreach command in array rights loop
    execute command;
  end loop;
end $$`;
