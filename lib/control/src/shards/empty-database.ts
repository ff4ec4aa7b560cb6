/**
 * Whether a database may be dropped to make room for a shard's copy. Extensions don't count, nor what CREATE DATABASE has
 * copied from template1 and nobody has changed.
 */
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import type pg from "pg";
import { column, Sessions } from "./sessions.ts";

/** Besides relations, large objects and schemas. */
const catalogs = [
  ...["proc", "type", "operator", "opclass", "opfamily", "am", "cast", "collation", "conversion", "language"],
  ...["transform", "ts_config", "ts_dict", "ts_parser", "ts_template", "event_trigger", "publication"],
  ...["foreign_data_wrapper", "foreign_server", "user_mapping"],
];

/**
 * `state`: a query for what may differ between two objects of that name. Planning may call the owner's functions.
 * A table counts in an extension, too, because it may have users' rows.
 */
const objectsSql = `select pg_describe_object(classid, objid, 0) as name, state from (
    select case when relkind in ('r', 'm') then 1 else 2 end, tableoid, oid, case
      when relkind in ('r', 'm') and relispopulated then format(
        'set local quorate.act_as = %L; select sum(hashtextextended(row(t.*)::text, 0)) as state from only %s t',
        pg_get_userbyid(relowner), oid::regclass)
      when relkind = 'S' then format('select pg_sequence_last_value(%s) as state', oid)
      when relkind = 'v' then format('select pg_get_viewdef(%s) as state', oid) end
    from pg_class where oid >= 16384 and relkind in ('r', 'm', 'p', 'f', 'S', 'v')
    union all select 3, 'pg_largeobject'::regclass, oid,
      format('select sum(hashtextextended((pageno, data)::text, 0)) as state from pg_largeobject where loid = %s', oid)
    from pg_largeobject_metadata
    ${catalogs
      .map(
        (name) => `union all select 4, tableoid, oid,
          format('select to_jsonb(o)::text as state from pg_${name} o where oid = %s', oid) from pg_${name} where oid >= 16384`,
      )
      .join("\n")}
    union all select 5, tableoid, oid, null from pg_namespace
    where oid >= 16384 and nspname !~ '^pg_' and nspname not in ('public', 'quorate') and oid not in (select extnamespace from pg_extension)
  ) o (rank, classid, objid, state)
  where rank = 1 or not exists (select from pg_depend d where (d.classid, d.objid) = (o.classid, o.objid) and deptype in ('e', 'i'))
  order by rank, objid limit $1`;

/** A template with more is not compared to its end, so its copies are not empty. */
const maxObjects = 10_000;

type Found = { readonly name: string; readonly state: string | null };

const objectsOf = async (client: pg.Client, limit: number): Promise<Found[]> =>
  (await client.query<Found>(objectsSql, [limit])).rows;

async function stateOf(client: pg.Client, { state }: Found): Promise<unknown> {
  return state && [await client.query(state)].flat().at(-1)?.rows[0]?.state;
}

/** Such as "sequence public.ids". Undefined: it is empty. */
export async function someContentOf(server: LocalServer, database: string): Promise<string | undefined> {
  await using sessions = new Sessions();
  const client = await sessions.open(server, database);
  const objects = await objectsOf(client, maxObjects + 1);
  const templateSql = "select from pg_database where datname = 'template1' and datallowconn";
  if (objects.length === 0 || (await column(client, templateSql)).length === 0) {
    return objects[0]?.name;
  }
  const template = await sessions.open(server, "template1");
  const models = new Map((await objectsOf(template, maxObjects)).map((each) => [each.name, each]));
  for (const object of objects) {
    const model = models.get(object.name);
    if (model === undefined || (await stateOf(client, object)) !== (await stateOf(template, model))) {
      return object.name;
    }
  }
  return undefined;
}
