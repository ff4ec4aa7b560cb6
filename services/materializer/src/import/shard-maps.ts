/** The maps of a sharded database on both sides of a major upgrade. `parts`: an import for each shard, home first. */
import {
  beginServingSql,
  loadMapSql,
  type MapVersion,
  mapVersionSql,
  saveMapSql,
} from "@quorate/sharding/sql/shard-map-copy.ts";
import { hasShadowsSql } from "@quorate/sharding/sql/sharding-extension.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { withSession } from "../server.ts";
import { column, listed, namesWhere, onlyRow } from "./catalog.ts";
import type { Import } from "./sides.ts";
import { skipTypeIdsSql } from "./type-ids.ts";

export type Parts = readonly [Import, ...Import[]];

const refusal = (text: string): Error => materializerErrors.error("sides_disagree", text);

const ask = (it: Import, side: Side, turn: Turn, sql: string): Promise<string[]> =>
  withSession(it[side].server, turn.signal, (session) => column(session, sql));

/** The twins become shards when they have all definitions. Until then no guard of theirs can object. */
export async function loadMaps(parts: Parts, turn: Turn): Promise<void> {
  turn.doing("copying the map of the shards");
  const identifierSql = "select system_identifier from pg_control_system()";
  const identifiers = Object.fromEntries(
    await Promise.all(
      parts.map(async (it) => [it.part?.shard, (await ask(it, "new", turn, identifierSql)).join()]),
    ),
  );
  for (const it of parts) {
    if ((await ask(it, "new", turn, hasShadowsSql)).length === 0) {
      const saved = (await ask(it, "old", turn, saveMapSql)).join();
      await withSession(it.new.server, turn.signal, (here) =>
        it.new.gate.inTurn(here, turn, `${loadMapSql(saved, identifiers)}; ${skipTypeIdsSql(it)}`),
      );
    }
  }
}

const placesSql = `select format('%I.%I', nspname, relname) || (kind, place, key_name)::text from quorate.user_relations where relkind in ('r', 'p')
  union all select 'the ranges of ' || (name, low, more)::text from quorate.shards
  union all select 'the function ' || (f.function, f.position)::text from quorate.functions f
  union all select 'the schema ' || (s.schema, s.place)::text from quorate.schemas s
  union all select 'the far foreign keys of ' || (tgrelid::regclass, count(*))::text from pg_trigger
    where tgfoid = 'quorate.check_far'::regproc group by tgrelid
  union all select 'the move ' || id from quorate.moves`;

/** What the imports don't see. */
export async function checkMaps(parts: Parts, from: Side, turn: Turn): Promise<void> {
  const [home] = parts;
  const [serving, other] = await Promise.all(
    [from, otherSide(from)].map((side) => ask(home, side, turn, placesSql)),
  );
  const differing = [...Map.groupBy([serving ?? [], other ?? []].flat(), String).values()]
    .filter(({ length }) => length === 1)
    .flat();
  if (differing.length > 0) {
    throw refusal(`the maps of the two clusters differ in ${listed(differing)}: take that change back`);
  }
  const filled = await withSession(home[from].server, turn.signal, (session) =>
    namesWhere(session, "c.relkind = 'm' and c.relispopulated"),
  );
  if (filled.length > 0) {
    throw refusal(
      `no shard can fill ${listed(filled)} by itself: run REFRESH MATERIALIZED VIEW … WITH NO DATA`,
    );
  }
  // Versions are set one shard after the other, so they may differ on a side that doesn't serve.
  const linesSql = `select encode(sha256(textsend(string_agg(line, ' ' order by line collate "C"))), 'hex')
    from quorate.definitions() line where line not in (
      select (version, schema_version, next_type_id, home, quorate.nested_definitions())::text from quorate.shard)`;
  const digests = await Promise.all(parts.map((it) => ask(it, "new", turn, linesSql)));
  const odd = parts
    .filter((_, at) => digests[at]?.join() !== digests[0]?.join())
    .map(({ part }) => part?.shard ?? "");
  if (odd.length > 0) {
    throw refusal(
      `in the new cluster the definitions of ${listed(odd)} differ from home's: compare "select quorate.definitions()" there`,
    );
  }
}

export const readMapVersion = (session: pg.Client): Promise<MapVersion> => onlyRow(session, mapVersionSql);

/** The side that is about to serve gets the next version. */
export async function raiseMaps(parts: Parts, to: Side, passed: MapVersion, turn: Turn): Promise<void> {
  const sql = beginServingSql(passed);
  await Promise.all(
    parts.map((it) =>
      withSession(it[to].server, turn.signal, (session) => it[to].gate.inTurn(session, turn, sql)),
    ),
  );
}
