/** What requests are planned against: tables, functions and the links between tables, made from the catalog. */
import assert from "node:assert/strict";
import type { Catalog, CatalogColumn, CatalogFunction, CatalogRelation, Type } from "./catalog.ts";
import { addKeys, type Link } from "./links.ts";
import type { Rows } from "./types.ts";

export type Column = Omit<CatalogColumn, "type"> & { type: Type };

/** A table, a view, or the row that a function returns. */
export type Table = Omit<CatalogRelation, "columns"> & {
  columns: Map<string, Column>;
  primaryKey: string[];
  links: Link[];
  /** Functions of one such row: computed fields, computed relationships and handlers of media types. */
  functions: Routine[];
};

export type Argument = { name: string; type: Type; isRequired: boolean; isVariadic: boolean };
export type Routine = Omit<CatalogFunction, "arguments" | "returns"> & {
  arguments: Argument[];
  returns: Type;
  /** Absent if the function returns plain values. */
  row: Table | undefined;
};

export type Namespace = {
  name: string;
  comment: string | null;
  tables: Map<string, Table>;
  routines: Map<string, Routine[]>;
};
export type Schema = {
  namespaces: Map<string, Namespace>;
  /** Aggregates that take any row. */
  handlers: Routine[];
};

export const emptyNamespace = (name: string): Namespace => ({
  name,
  comment: null,
  tables: new Map(),
  routines: new Map(),
});

/** The row of a function that returns no named row type. */
export function rowOf(
  { schema, name }: { schema: string; name: string },
  fields: { name: string; type: Type }[],
): Table {
  const columns = new Map(
    fields.map((field, at) => [
      field.name,
      { ...field, number: at + 1, notNull: false, default: null, length: null, comment: null },
    ]),
  );
  return {
    id: "",
    schema,
    name,
    kind: "c",
    isPartition: false,
    writable: 0,
    comment: null,
    columns,
    primaryKey: [],
    links: [],
    functions: [],
  };
}

export function writesOf({ writable }: Table): { insert: boolean; update: boolean; delete: boolean } {
  return { update: (writable & 4) !== 0, insert: (writable & 8) !== 0, delete: (writable & 16) !== 0 };
}

function routineOf(
  source: CatalogFunction,
  typeOf: (id: string) => Type,
  tables: Map<string, Table>,
): Routine {
  const inputs = source.arguments.filter(({ mode }) => "ibv".includes(mode));
  const outputs = source.arguments.filter(({ mode }) => "obt".includes(mode));
  const returns = typeOf(source.returns);
  const fields = outputs.map(({ name, type }, at) => ({
    name: name || `column${at + 1}`,
    type: typeOf(type),
  }));
  return {
    ...source,
    returns,
    row:
      tables.get(returns.relation ?? "") ??
      (outputs.length > 1 || outputs[0]?.name ? rowOf(source, fields) : undefined),
    arguments: inputs.map(({ name, type, mode }, at) => ({
      name,
      type: typeOf(type),
      isRequired: at < inputs.length - source.defaults,
      isVariadic: mode === "v",
    })),
  };
}

export function readSchema(rows: Rows): Schema {
  const catalog: Catalog = JSON.parse(rows[0]?.[0] ?? "");
  const types = new Map(catalog.types.map((type) => [type.id, type]));
  const typeOf = (id: string): Type => types.get(id) ?? assert.fail(`the catalog lacks type ${id}`);
  const namespaces = new Map(
    catalog.schemas.map(({ name, comment }) => [name, { ...emptyNamespace(name), comment }]),
  );
  const tables = new Map<string, Table>();
  for (const relation of catalog.relations) {
    const columns = new Map(
      relation.columns.map((column) => [column.name, { ...column, type: typeOf(column.type) }]),
    );
    const table: Table = { ...relation, columns, primaryKey: [], links: [], functions: [] };
    tables.set(table.id, table);
    if (table.kind !== "c" && !table.isPartition) {
      namespaces.get(table.schema)?.tables.set(table.name, table);
    }
  }
  addKeys([...tables.values()], catalog);
  const handlers: Routine[] = [];
  for (const routine of catalog.functions.map((each) => routineOf(each, typeOf, tables))) {
    const only = routine.arguments.length === 1 ? routine.arguments[0]?.type : undefined;
    tables.get(only?.relation ?? "")?.functions.push(routine);
    if (routine.isAggregate) {
      if (only?.name === "anyelement") {
        handlers.push(routine);
      }
    } else if (isCallable(routine)) {
      const routines = namespaces.get(routine.schema)?.routines;
      routines?.set(routine.name, [...(routines.get(routine.name) ?? []), routine]);
    }
  }
  return { namespaces, handlers };
}

/** A client can give an argument by its name, or one without a name as the whole body. */
function isCallable(routine: Routine): boolean {
  const unnamed = routine.arguments.filter(({ name }) => name === "");
  return (
    unnamed.length <= 1 &&
    unnamed.every(({ type }) => ["json", "jsonb", "text", "xml", "bytea"].includes(type.shown))
  );
}
