/**
 * A type has one id on all shards, and so it must on their twins (extension/src/sharding/ddl/twin.c). It keeps an id that
 * the shards have given. One from before the database was sharded may be taken in the twin, so that type gets the next.
 */
import pg from "pg";
import { column, isUserSchema } from "./catalog.ts";
import type { Import } from "./sides.ts";

const firstSharedId = 1_000_000_000;

/** The name of an array isn't in a dump, so it goes by its element's. */
const typesSql = `select t.oid, n.nspname as schema, coalesce(e.typname, t.typname) as name, e.oid is not null as is_array
  from pg_type t join pg_namespace n on n.oid = t.typnamespace left join pg_type e on e.oid = t.typelem and e.typarray = t.oid
  where ${isUserSchema("t.typnamespace")}`;

/** The row without a name keeps later ids above all that the old shards have ever given. */
const idsSql = `select json_agg(r)::text from (
  select schema, name, is_array, case when t.oid >= ${firstSharedId} then t.oid::bigint
    else next_type_id::bigint + count(*) filter (where t.oid < ${firstSharedId}) over (order by t.oid) - 1 end as id
  from (${typesSql}) t, (select next_type_id from quorate.shard) s
  union all select '', '', false, next_type_id::bigint - 1 from quorate.shard) r`;

/** Makes a table and a function in the import's schema. `there`: on the old shard, with the dump's snapshot. */
export async function keepTypeIdsSql({ schema }: Import, there: pg.Client): Promise<string> {
  const [ids = ""] = await column(there, idsSql);
  return `create table ${schema}.types (schema name, name name, is_array boolean, id bigint, primary key (schema, name, is_array));
    insert into ${schema}.types select * from json_populate_recordset(null::${schema}.types, ${pg.escapeLiteral(ids)});
    create function ${schema}.type_id(made oid) returns oid
    language plpgsql security definer set search_path = pg_catalog, pg_temp as $body$
    begin
      -- The new version of an extension may have more types.
      insert into ${schema}.types select t.schema, t.name, t.is_array, (select max(k.id) + 1 from ${schema}.types k)
      from (${typesSql}) t where t.oid = made and not exists (
        select from ${schema}.types k where (k.schema, k.name, k.is_array) = (t.schema, t.name, t.is_array));
      return coalesce((select k.id from (${typesSql}) t join ${schema}.types k using (schema, name, is_array) where t.oid = made), 0);
    end $body$;
    revoke all on function ${schema}.type_id from public;`;
}

/** For the rest of the transaction. */
export const chooseTypeIdsSql = ({ schema }: Import): string =>
  `select set_config('quorate_sharding.type_ids', '${schema}.type_id(oid)'::regprocedure::oid::text, true);`;

/** After the map has been loaded. */
export const skipTypeIdsSql = ({ schema }: Import): string =>
  `update quorate.shard set next_type_id = (select max(id) + 1 from ${schema}.types);
   select setval('quorate.oid_leases', greatest(pg_sequence_last_value('quorate.oid_leases'), next_type_id::bigint + 100)) from quorate.shard`;
