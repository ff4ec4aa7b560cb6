/** Reads what `quorate.map()` returns. */

import type { RawStmt, SelectStmt } from "libpg-query";
import { functionCodeOf } from "./function-code.ts";
import { keyHashFormat, keyTypes } from "./key-hash.ts";
import type {
  Group,
  Relation,
  Routine,
  ShardedTable,
  ShardMap,
  ShardName,
  TableColumn,
  View,
} from "./map.ts";
import { as } from "./planner/tree.ts";
import { tokensOf } from "./texts/tokens.ts";

export type LoadedMap = ShardMap & {
  /** As `quorate.map_version()` writes it. */
  readonly version: string;
  readonly shards: readonly { readonly name: ShardName; readonly identifier: string }[];
  /** Those that have a range of keys. */
  readonly keyShards: readonly ShardName[];
  /** Some constraints or triggers can be deferred. */
  readonly defers: boolean;
  /** A write may leave checks or actions of foreign keys to the gateway. */
  readonly hasFarKeys?: true;
};

/** It may throw. */
export type Parser = (text: string) => readonly RawStmt[] | undefined;

type Fields = { readonly [name: string]: unknown };

function malformed(what: string): never {
  throw new TypeError(`the map of the shards is malformed: ${what}`);
}

const isAbsent = (value: unknown): value is null | undefined => value === undefined || value === null;

const objectOf = (value: unknown, what: string): Fields =>
  typeof value === "object" && value !== null ? (value as Fields) : malformed(`${what} is not an object`);

/** PostgreSQL's aggregates give NULL for no rows. */
function listOf(fields: Fields, name: string): unknown[] {
  const value = fields[name] ?? [];
  return Array.isArray(value) ? value : malformed(`${name} is not a list`);
}

const objectsOf = (fields: Fields, name: string): Fields[] =>
  listOf(fields, name).map((each) => objectOf(each, `an entry of ${name}`));

function textOf(fields: Fields, name: string): string {
  const value = fields[name];
  return typeof value === "string" ? value : malformed(`${name} is not a text`);
}

function wholeOf(fields: Fields, name: string): number {
  const value = fields[name];
  return Number.isSafeInteger(value) ? (value as number) : malformed(`${name} is not a whole number`);
}

function oneOf<const Value extends string>(fields: Fields, name: string, values: readonly Value[]): Value {
  return values.find((value) => value === fields[name]) ?? malformed(`${name} is ${String(fields[name])}`);
}

function groupOf(fields: Fields, shards: readonly ShardName[]): Group {
  const name = textOf(fields, "name");
  const ranges = objectsOf(fields, "ranges")
    .map((range) => ({ low: wholeOf(range, "low"), shard: oneOf(range, "shard", shards) }))
    .sort((one, other) => one.low - other.low);
  if (ranges[0]?.low !== 0 || ranges.some(({ low }, at) => low >= (ranges[at + 1]?.low ?? 2 ** 32))) {
    malformed(`the ranges of ${name} don't cover each hash once`);
  }
  const domains = new Map(
    objectsOf(fields, "domains").map((each) => [wholeOf(each, "id"), wholeOf(each, "base")]),
  );
  return { name, type: oneOf(fields, "type", keyTypes), ranges, ...(domains.size > 0 && { domains }) };
}

function columnOf(fields: Fields): TableColumn {
  const has = (name: string): boolean => !isAbsent(fields[name]);
  return {
    name: textOf(fields, "name"),
    type: has("type") ? oneOf(fields, "type", keyTypes) : null,
    ...(has("default") && { default: oneOf(fields, "default", ["volatile", "fixed", "generated"]) }),
    ...(has("identity") && { identity: oneOf(fields, "identity", ["always", "default"]) }),
    ...(has("sequence") && { sequence: textOf(fields, "sequence") }),
    ...(has("expression") && { expression: textOf(fields, "expression") }),
  };
}

const writesOf = (fields: Fields, parse: Parser): View["writes"] => ({
  triggers: listOf(fields, "triggers").map(String),
  rules: listOf(fields, "rules").map(
    (text) => as(parse(String(text))?.[0]?.stmt, "RuleStmt") ?? malformed("a rule can't be parsed"),
  ),
  checks: fields["checks"] === true,
  barrier: fields["barrier"] === true,
});

/** PostgreSQL prints the marks of `CYCLE … SET c TO … DEFAULT … USING` with casts that its own grammar doesn't take. */
function withoutCycleMarks(query: string): string {
  const tokens = query.includes(" CYCLE ") ? tokensOf(query) : [];
  return tokens.reduceRight((rest, { value, start }, at) => {
    const isMark = value === "to" && tokens[at - 2]?.value === "set";
    const using = isMark ? tokens.slice(at).find((each) => each.value === "using") : undefined;
    return using === undefined ? rest : rest.slice(0, start) + rest.slice(using.start);
  }, query);
}

/** A view is parsed when a statement first uses it. */
function viewOf(columns: readonly TableColumn[], definition: string, parse: Parser, writes?: Fields): View {
  let query: SelectStmt | undefined;
  return {
    kind: "view",
    columns,
    get query() {
      try {
        query ??= as(parse(withoutCycleMarks(definition))?.[0]?.stmt, "SelectStmt");
        return query;
      } catch {
        return undefined;
      }
    },
    get writes() {
      try {
        return writes && writesOf(writes, parse);
      } catch {
        return undefined;
      }
    },
  };
}

type Known = {
  readonly shards: readonly ShardName[];
  readonly groups: ReadonlyMap<string, Group>;
  readonly parse: Parser;
};

const groupNamed = (fields: Fields, { groups }: Known): Group =>
  groups.get(textOf(fields, "group")) ?? malformed(`there is no group ${String(fields["group"])}`);

function idsOf(
  fields: Fields,
): Pick<
  ShardedTable,
  | "ids"
  | "keyMayBeNull"
  | "keepsKey"
  | "statementTriggers"
  | "needsAllRows"
  | "orderedOn"
  | "sortedOn"
  | "runsOn"
> {
  const ids = isAbsent(fields["ids"]) ? undefined : objectOf(fields["ids"], "ids");
  const { orderedOn, sortedOn, runsOn } = fields;
  return {
    ...(ids && { ids: new Map(Object.keys(ids).map((column) => [column, textOf(ids, column)])) }),
    ...(fields["keyMayBeNull"] === true && { keyMayBeNull: true }),
    ...(fields["keepsKey"] === true && { keepsKey: true }),
    ...(fields["statementTriggers"] === true && { statementTriggers: true }),
    ...(fields["needsAllRows"] === true && { needsAllRows: true }),
    ...((orderedOn === "insert" || orderedOn === "update") && { orderedOn }),
    ...((sortedOn === "insert" || sortedOn === "update") && { sortedOn }),
    ...((runsOn === "insert" || runsOn === "update") && { runsOn }),
  };
}

function relationOf(fields: Fields, known: Known): Relation {
  const columns = objectsOf(fields, "columns").map(columnOf);
  const kind = oneOf(fields, "kind", ["single", "sharded", "reference", "view"]);
  switch (kind) {
    case "single": {
      const table = { kind, columns, place: oneOf(fields, "place", known.shards) };
      return isAbsent(fields["definition"])
        ? table
        : { ...table, filledBy: viewOf(columns, textOf(fields, "definition"), known.parse) };
    }
    case "sharded": {
      const names = columns.map(({ name }) => name);
      const place = isAbsent(fields["follows"])
        ? { key: oneOf(fields, "key", names) }
        : { key: "", follows: oneOf(fields, "follows", names) };
      const secured = fields["rowSecurity"] === true && ({ rowSecurity: true } as const);
      return { kind, columns, group: groupNamed(fields, known), ...place, ...idsOf(fields), ...secured };
    }
    case "reference":
      return { kind, columns };
    case "view": {
      const writes = isAbsent(fields["writes"]) ? undefined : objectOf(fields["writes"], "writes");
      return viewOf(columns, textOf(fields, "definition"), known.parse, writes);
    }
    default:
      return kind satisfies never;
  }
}

/** `before`: of the same name. If only one of them is declared, a call may mean either, so it needs the key. */
function routineOf(fields: Fields, known: Known, before: Routine | undefined): Routine {
  const volatile = fields["volatile"] !== false || before?.volatile === true;
  if (isAbsent(fields["key"])) {
    return { ...before, volatile, ...(fields["same"] === true && { same: true }) };
  }
  const key = objectOf(fields["key"], "a routine's key");
  const name = isAbsent(key["name"]) ? "" : textOf(key, "name");
  return { volatile, key: { group: groupNamed(key, known), position: wholeOf(key, "position"), name } };
}

/** `from`: the JSON of the shards and groups, which each relation refers to. */
type Read = { readonly from: string; readonly known: Known; readonly relations: WeakMap<Fields, Relation> };
const reads = new WeakMap<LoadedMap, Read>();

/** Throws a TypeError if it isn't a map. An object of `json` that `before` was read from, too, isn't read again. */
export function mapFromJson(json: unknown, parse: Parser, before?: LoadedMap): LoadedMap {
  const fields = objectOf(json, "the map");
  if ((fields["keyHash"] ?? 1) !== keyHashFormat) {
    const message = `the shards' keys are hashed in format ${String(fields["keyHash"])}, but this release knows only ${keyHashFormat}: upgrade the gateway`;
    throw Object.assign(new TypeError(message), { code: "newer_format" });
  }
  const shards = objectsOf(fields, "shards").map((shard) => ({
    name: textOf(shard, "name"),
    identifier: textOf(shard, "identifier"),
  }));
  const names = shards.map(({ name }) => name);
  const groups = objectsOf(fields, "groups").map((group) => groupOf(group, names));
  const from = JSON.stringify([names, fields["groups"]]);
  const earlier = before && reads.get(before);
  const read: Read =
    earlier?.from === from
      ? earlier
      : {
          from,
          known: { shards: names, groups: new Map(groups.map((group) => [group.name, group])), parse },
          relations: new WeakMap(),
        };
  const { known } = read;
  const schemas = new Map<string, { relations: Map<string, Relation>; routines: Map<string, Routine> }>();
  const schemaNamed = (name: string) => {
    const schema = schemas.get(name) ?? { relations: new Map(), routines: new Map() };
    schemas.set(name, schema);
    return schema;
  };
  for (const name of listOf(fields, "schemas")) {
    schemaNamed(String(name));
  }
  for (const entry of objectsOf(fields, "relations")) {
    let relation = read.relations.get(entry);
    if (relation === undefined) {
      relation = relationOf(entry, known);
      read.relations.set(entry, relation);
    }
    schemaNamed(textOf(entry, "schema")).relations.set(textOf(entry, "name"), relation);
  }
  for (const routine of objectsOf(fields, "routines")) {
    const [{ routines }, name] = [schemaNamed(textOf(routine, "schema")), textOf(routine, "name")];
    routines.set(name, routineOf(routine, known, routines.get(name)));
  }
  const version = `${wholeOf(fields, "version")}.${wholeOf(fields, "schemaVersion")}`;
  const defers = fields["defers"] === true;
  const keyShards = [...new Set(groups.flatMap(({ ranges }) => ranges.map(({ shard }) => shard)))];
  const far = fields["hasFarKeys"] === true && ({ hasFarKeys: true } as const);
  const code = !isAbsent(fields["code"]) && {
    code: functionCodeOf(objectOf(fields["code"], "code"), schemas, parse),
  };
  const home = oneOf(fields, "home", names);
  const map = { version, home, shards, keyShards, schemas, defers, ...far, ...code };
  reads.set(map, read);
  return map;
}
