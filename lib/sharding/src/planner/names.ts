/** Which column a name means. Where PostgreSQL might find another one than we know of, the answer is none. */
import type { Alias } from "libpg-query";
import type { Column } from "./flows.ts";
import { namesOf } from "./tree.ts";

/** Without a name: PostgreSQL makes one up. Without a column: nothing is known of its values. */
export type Field = { readonly name: string | undefined; readonly column: Column | undefined };

/** `open`: it has more fields than these, at unknown positions. `isCopy`: whether this table is a reference table. */
export type Shape = { readonly fields: readonly Field[]; readonly open: boolean; readonly isCopy?: boolean };

/** Every table has them, and their values differ between shards. */
export const systemColumns: ReadonlySet<string> = new Set([
  "ctid",
  "tableoid",
  "xmin",
  "xmax",
  "cmin",
  "cmax",
]);

export const unknownShape: Shape = { fields: [], open: true };

/** What can stand before a dot. Without a name: any name may mean it. `schema`: of a table without an alias. */
export type Range = { readonly name: string | undefined; readonly schema?: string; readonly shape: Shape };

/** An entry of FROM: its ranges, and the fields that need no range's name. */
export type Item = { readonly ranges: readonly Range[]; readonly shape: Shape };

export type Scope = {
  readonly items: readonly Item[];
  /** Each use of a WITH query is analysed by itself. */
  readonly queries?: ReadonlyMap<string, () => Shape>;
  readonly outer?: Scope | undefined;
  /** Where tables and functions are looked for. */
  readonly searchPath: readonly string[];
};

export const within = (outer: Scope, items: readonly Item[]): Scope => ({
  items,
  outer,
  searchPath: outer.searchPath,
});

export const itemOf = (range: Range): Item => ({ ranges: [range], shape: range.shape });

export const hasUnknownNames = ({ fields, open }: Shape): boolean =>
  open || fields.some(({ name }) => name === undefined);

export const fieldNamed = ({ fields }: Shape, name: string | undefined): Field | undefined =>
  fields.find((field) => field.name === name);

export function concatenated(shapes: readonly Shape[]): Shape {
  return { fields: shapes.flatMap(({ fields }) => fields), open: shapes.some(({ open }) => open) };
}

/** With the names of `AS t (a, b)`. */
export function renamed(shape: Shape, names: Alias["colnames"]): Shape {
  if (names === undefined) {
    return shape;
  }
  const given = namesOf(names);
  return shape.open
    ? unknownShape
    : { ...shape, fields: shape.fields.map((field, at) => ({ ...field, name: given[at] ?? field.name })) };
}

/** Undefined: the name is surely not at this level. A name that two fields have is an error on every shard. */
export function fieldAtLevel({ items }: Scope, name: string): Field | undefined {
  for (const { shape } of items) {
    const field = fieldNamed(shape, name);
    if (field !== undefined) {
      return field;
    }
  }
  return systemColumns.has(name) || items.some(({ shape }) => hasUnknownNames(shape))
    ? { name, column: undefined }
    : undefined;
}

/** `names`: the range, with or without its schema. */
export function shapeNamed(scope: Scope, names: readonly string[]): Shape {
  const [name, schema] = names.toReversed();
  for (let level: Scope | undefined = scope; level !== undefined; level = level.outer) {
    const ranges = level.items.flatMap((item) => item.ranges);
    const range = ranges.find((each) => each.name === name);
    if (range !== undefined) {
      return schema === undefined || schema === range.schema ? range.shape : unknownShape;
    }
    if (ranges.some((each) => each.name === undefined)) {
      break;
    }
  }
  return unknownShape;
}

export function columnNamed(scope: Scope, names: readonly string[]): Column | undefined {
  const name = names.at(-1) ?? "";
  if (names.length > 1) {
    return fieldNamed(shapeNamed(scope, names.slice(0, -1)), name)?.column;
  }
  const field = fieldAtLevel(scope, name);
  return field === undefined ? scope.outer && columnNamed(scope.outer, names) : field.column;
}

/** Whether this system column may be that of a reference table. A table within a join shows it only by its name. */
export function mayBeOfCopy(scope: Scope | undefined, names: readonly string[]): boolean {
  if (scope === undefined || names.length > 1) {
    return scope !== undefined && shapeNamed(scope, names.slice(0, -1)).isCopy === true;
  }
  const tables = scope.items.filter(({ shape }) => shape.isCopy !== undefined);
  return tables.length > 0 ? tables.some(({ shape }) => shape.isCopy) : mayBeOfCopy(scope.outer, names);
}

export function queryNamed(scope: Scope | undefined, name: string): (() => Shape) | undefined {
  return scope && (scope.queries?.get(name) ?? queryNamed(scope.outer, name));
}
