/**
 * Streams carry what the output function of xml writes. It leaves out most declarations, or a first line break, although
 * a cast to text shows them. A comparison uses that function, too, so this looks for such values at the source.
 */
import { withSession } from "../server.ts";
import type { Loss } from "../uncompared.ts";
import { sqlName } from "./plan.ts";
import type { Stream } from "./stream.ts";
import { actAs } from "./tables.ts";

type Place = { readonly name: string; readonly owner: string; readonly query: string };

/** `query` has all xml values of a column as `v`, also those inside domains, arrays and composite types. */
const placesSql = `with recursive places (name, owner, type, query) as (
    select format('%s.%I', c.oid::regclass, attname) collate "C", relowner, atttypid,
      format('select %I as v from only %s', attname, c.oid::regclass) collate "C"
    from unnest($1::text[]) name join pg_class c on c.oid = to_regclass(name) join pg_attribute on attrelid = c.oid
    where attnum > 0 and attgenerated = '' and (atttypid in ('xml'::regtype, 'xml[]'::regtype) or atttypid >= 16384)
    union all select name, owner, part.type, format('select %s as v from (%s) s', part.value, query)
    from places join pg_type t on t.oid = places.type, lateral (
      select typbasetype, 'v' where typtype = 'd'
      union all select typelem, 'unnest(v)' where typtype <> 'd' and typinput = 'array_in'::regproc
      union all select atttypid, format('(v).%I', attname) from pg_attribute
        where attrelid = typrelid and attnum > 0 and not attisdropped) part (type, value))
  select name, pg_get_userbyid(owner) as owner, query from places where type = 'xml'::regtype order by name`;

async function columnsThatChange({ plan, source }: Stream, signal: AbortSignal): Promise<string[]> {
  const tables = plan.lanes.flatMap(({ tables }) => tables.filter((table) => table.derivation === undefined));
  const names = new Set(tables.map((table) => sqlName(table.source)));
  const places: Place[] = (await source.query(placesSql, [[...names]])).rows;
  if (places.length === 0) {
    return [];
  }
  return withSession(plan.source, signal, async (session) => {
    const columns: string[] = [];
    for (const { name, owner, query } of places) {
      const sql = `${actAs(plan.source, owner)} select from (${query}) s where v::xml::text <> concat(v) limit 1`;
      if ([await session.query(sql)].flat().at(-1)?.rowCount === 1) {
        columns.push(name);
      }
    }
    return columns;
  });
}

/** Undefined: all values arrive as they are. It reads the tables that have xml. */
export async function whyXmlChanges(
  streams: readonly Stream[],
  signal: AbortSignal,
): Promise<Loss | undefined> {
  const found = await Promise.all(streams.map((stream) => columnsThatChange(stream, signal)));
  const columns = [...new Set(found.flat())];
  return columns.length === 0
    ? undefined
    : {
        what: `xml values would lose their declaration or their first line break, which only a cast to text shows: ${columns.join(", ")}`,
        advice: "Accept that with --uncompared, or keep such values in a column of the type text",
        effect: "They arrive without it",
      };
}
