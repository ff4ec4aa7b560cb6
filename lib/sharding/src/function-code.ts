/** What sql/function-code.ts has read, as a part of the map. */
import type { RawStmt } from "libpg-query";
import type { Relation, Routine, Schema } from "./map.ts";

/** One function or procedure. */
export type Definition = {
  readonly name: string;
  /** Absent if the function isn't written in SQL or PL/pgSQL, or if its text hasn't been read. */
  readonly source?: string;
  readonly language?: string;
  /** These two are about all arguments, and `types` is only about the inputs. */
  readonly names?: readonly string[] | null;
  readonly modes?: readonly string[] | null;
  readonly types?: readonly number[];
  /** Its SET clauses, as `name=value`. */
  readonly settings?: readonly string[] | null;
  /** The defaults of its arguments, separated by commas. */
  readonly defaults?: string | null;
  /** Its arguments and its result in SQL. */
  readonly head?: string;
};

export type FunctionCode = {
  readonly definitions: ReadonlyMap<Routine, readonly Definition[]>;
  /** The functions of the triggers and defaults that a write may run. Undefined stands for one that the map lacks. */
  readonly fired: ReadonlyMap<Relation, readonly (Routine | undefined)[]>;
  /** The names of the reference tables whose policies run code that no function's text shows. */
  readonly guarded: ReadonlySet<string>;
  /** It may throw. */
  readonly parse: (text: string) => readonly RawStmt[] | undefined;
};

type Json = {
  readonly functions?: readonly (Definition & { readonly schema: string })[] | null;
  readonly fired?: readonly (readonly [schema: string, table: string, ofCode: string, name: string])[] | null;
  readonly guarded?: readonly (readonly [schema: string, table: string])[] | null;
};

function add<Key, Value>(lists: Map<Key, Value[]>, key: Key | undefined, value: Value): void {
  if (key !== undefined) {
    const list = lists.get(key) ?? [];
    list.push(value);
    lists.set(key, list);
  }
}

export function functionCodeOf(
  { functions, fired, guarded }: Json,
  schemas: ReadonlyMap<string, Schema>,
  parse: FunctionCode["parse"],
): FunctionCode {
  const code = {
    definitions: new Map<Routine, Definition[]>(),
    fired: new Map<Relation, (Routine | undefined)[]>(),
    guarded: new Set(
      guarded
        ?.filter(([schema, table]) => schemas.get(schema)?.relations.get(table)?.kind === "reference")
        .map(([, table]) => table),
    ),
    parse,
  };
  for (const each of functions ?? []) {
    add(code.definitions, schemas.get(each.schema)?.routines.get(each.name), each);
  }
  for (const [schema, table, ofCode, name] of fired ?? []) {
    add(code.fired, schemas.get(schema)?.relations.get(table), schemas.get(ofCode)?.routines.get(name));
  }
  return code;
}
