/**
 * Nothing can refuse nextval() on the closed old server, so it is noticed. The switch notes each sequence's last value
 * there. The follower then only sets the value that comes next, with is_called off. So a sequence that is called, and has
 * another value than at the switch, has been drawn from.
 */
import pg from "pg";
import type { Loss } from "../uncompared.ts";
import { column, listed, relations } from "./catalog.ts";
import type { Import } from "./sides.ts";

/** `value` is null for an unused sequence. */
export type AtSwitch = { readonly name: string; readonly value: string | null };

export const atSwitchView = ({ schema }: Import): string => `${schema}.sequences_at_switch`;

/** For the old server, in the pause. */
export const noteAtSwitchSql = (it: Import, values: readonly AtSwitch[]): string =>
  `create or replace view ${atSwitchView(it)} as
   select * from json_to_recordset(${pg.escapeLiteral(JSON.stringify(values, ["name", "value"]))}) as (name text, value bigint)`;

/** False after a forced switch, and after one of an earlier release. */
export const hasAtSwitch = async (it: Import, there: pg.Client): Promise<boolean> =>
  (await column(there, "select where to_regclass($1) is not null", [atSwitchView(it)])).length > 0;

/** Of a row of pg_sequence. Null: it is used up. */
const nextSql = (value: string): string =>
  `case when ${value}::numeric + seqincrement between seqmin and seqmax then ${value} + seqincrement
     when seqcycle then case when seqincrement > 0 then seqmin else seqmax end end`;

/** About a row of pg_sequence, its last value `own`, and `noted` of the view. A used-up sequence is always called. */
const isDrawn = `(own is not null and own is distinct from noted.value and ${nextSql("own")} is not null)`;

/** Turns is_called off where nothing was drawn. A crash or a failover would move a called sequence on. */
export const uncallSql = (it: Import): string =>
  `select count(case when own = value then setval(seqrelid, ${nextSql("own")}, false) end)
   from ${atSwitchView(it)} join pg_sequence on seqrelid = to_regclass(name), pg_sequence_last_value(seqrelid) own`;

/** For the rows (name, value) of `values`. A sequence that was drawn from stays called, and never goes back. */
export const followClosedSql = (it: Import, values: string): string =>
  `select count(case
     when ${isDrawn} then case when (v.value::numeric - own) * seqincrement > 0 then setval(seqrelid, v.value) end
     when next is null then setval(seqrelid, v.value) else setval(seqrelid, next, false) end)
   from ${values} v join pg_sequence on seqrelid = to_regclass(v.name) left join ${atSwitchView(it)} noted using (name),
     pg_sequence_last_value(seqrelid) own, lateral (select ${nextSql("v.value")} as next) n
   where v.value between seqmin and seqmax`;

export type Drawn = { readonly name: string; readonly value: string; readonly increment: string };

export async function readDrawn(it: Import, there: pg.Client): Promise<Drawn[]> {
  if (!(await hasAtSwitch(it, there))) {
    return [];
  }
  const { rows } = await there.query<Drawn>(
    `select name, own as value, seqincrement as increment
     from (select oid, name from ${relations} c
       where case when relkind = 'S' then has_sequence_privilege(oid, 'select, usage') end offset 0) c
     join pg_sequence on seqrelid = c.oid left join ${atSwitchView(it)} noted using (name), pg_sequence_last_value(c.oid) own
     where ${isDrawn} order by name collate "C"`,
  );
  return rows;
}

export function lossByDrawn({ old }: Import, drawn: readonly Drawn[]): Loss {
  const what = `${old.server.name} has given out values of these sequences since the switch: ${listed(drawn.map(({ name }) => name))}`;
  const effect =
    "This cluster may have given out the same ones. Look for clients that still call nextval() there";
  return { what, effect, advice: `${effect}. Then reverse with --uncompared` };
}

export function describeDrawn(it: Import, drawn: readonly Drawn[]): string {
  const { what, effect } = lossByDrawn(it, drawn);
  return `${what}. ${effect}`;
}
