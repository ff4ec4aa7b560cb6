/** Reads a database's map from home. Only the relations that have changed since an earlier map are sent and read. */

import { codeOf } from "@quorate/common";
import { type LoadedMap, mapFromJson } from "@quorate/sharding";
import { functionCodeSql } from "@quorate/sharding/sql/function-code.ts";
import { statementsOf } from "../../facts/parser.ts";

/** Returns the first value of the answer. */
type Ask = (sql: string) => Promise<string | null | undefined>;

/** What `quorate.map_since()` says of a relation. Null: it is gone. */
type Change = { readonly id: number; readonly hash: number; readonly relation: object | null };

/** `relations` is absent if home has sent the plain map. */
type Source = {
  readonly json: object;
  readonly relations?: ReadonlyMap<number, Change>;
  /** Only if home has `quorate.map_changes()`, which leaves out the routines while they have this hash. */
  readonly known?: { readonly routinesHash: string; readonly routines: unknown };
  text?: string;
};

type Answer = { hash?: number; changes?: readonly Change[]; routines?: unknown; routinesHash?: string };

const sources = new WeakMap<LoadedMap, Source>();

/** All roles share the map, and the one that reads it may have any client_encoding. */
async function askJson(ask: Ask, value: string): Promise<Answer> {
  const answer = await ask(
    `SELECT pg_catalog.encode(pg_catalog.convert_to(${value}::pg_catalog.text, 'UTF8'), 'base64')`,
  );
  return JSON.parse(Buffer.from(answer ?? "", "base64").toString());
}

function load(source: Source, before?: LoadedMap): LoadedMap {
  const map = mapFromJson(source.json, statementsOf, before);
  sources.set(map, source);
  return map;
}

/** `before`: any map of this database. */
export const askMap = async (ask: Ask, before: LoadedMap | undefined): Promise<LoadedMap> =>
  load(await askSource(ask, before), before);

/**
 * The same with the texts of the functions, so that their calls can start on other shards. The texts are read after the map.
 * So if they don't belong to it, it is outdated, and the shards refuse its plans. `ask` must work outside of a transaction.
 */
export async function askMapWithCode(ask: Ask, before: LoadedMap | undefined): Promise<LoadedMap> {
  const source = await askSource(ask, before);
  const { shards, routines } = source.json as { shards?: unknown[]; routines?: { schema: string }[] | null };
  const isUseful =
    (shards?.length ?? 0) > 1 &&
    routines?.some(({ schema }) => !/^(pg_catalog|quorate)$/.test(schema)) === true;
  const code = isUseful ? await askCode(ask) : undefined;
  return load({ ...source, json: { ...source.json, code } }, before);
}

/** The answer may be null, or the role may lack the right to read it. The map works without it, since home can run every function. */
async function askCode(ask: Ask): Promise<Answer | undefined> {
  try {
    return await askJson(ask, `(${functionCodeSql})`);
  } catch (error) {
    // The map would stay without the texts until it changes, so after a lost connection all of it is read again.
    if (/^(08|57P)/.test(codeOf(error) ?? "")) {
      throw error;
    }
    return undefined;
  }
}

async function askSource(ask: Ask, before: LoadedMap | undefined): Promise<Source> {
  const { relations: had, known } = (before && sources.get(before)) ?? {};
  const [version = 0, schemaVersion = 0] = (had && before?.version.split(".").map(Number)) ?? [];
  const since = version + schemaVersion;
  const call = known ? `map_changes(${since}, '${known.routinesHash}')` : `map_since(${since})`;
  const {
    changes,
    hash,
    routinesHash,
    routines = known?.routines,
    ...rest
  } = await askJson(ask, `quorate.${call}`);
  const json = { ...rest, routines };
  if (changes === undefined) {
    return { json };
  }
  const relations = new Map(had);
  for (const change of changes) {
    if (change.relation === null) {
      relations.delete(change.id);
    } else {
      relations.set(change.id, change);
    }
  }
  const all = [...relations.values()];
  // Home forgets dropped relations after a while, and a restored one uses version numbers again.
  if (all.reduce((sum, each) => sum ^ each.hash, 0) !== hash) {
    return had === undefined ? { json: await askJson(ask, "quorate.map()") } : askSource(ask, undefined);
  }
  // A first reading may be from another shard, whose extension may be newer than home's.
  const kept = had !== undefined && routinesHash !== undefined && { known: { routinesHash, routines } };
  return { json: { ...json, relations: all.map(({ relation }) => relation) }, relations, ...kept };
}

/** For another thread, which reads it with `mapOfText`. */
export function textOfMap(map: LoadedMap): string {
  const source = sources.get(map) ?? { json: {} };
  source.text ??= JSON.stringify(source.json);
  return source.text;
}

export const mapOfText = (text: string): LoadedMap => mapFromJson(JSON.parse(text), statementsOf);
