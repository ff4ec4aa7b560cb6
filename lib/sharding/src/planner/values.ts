/** Expressions that are a column or a constant, perhaps with a cast that changes no value. */
import type { A_Const, Node, TypeName } from "libpg-query";
import type { KeyType } from "../key-hash.ts";
import { type Constant, nullConstant, type Source } from "./flows.ts";
import { columnNamed, type Scope } from "./names.ts";
import { as, namesOf } from "./tree.ts";

const keyTypes = new Map<string, KeyType>([
  ["int2", "integer"],
  ["int4", "integer"],
  ["int8", "integer"],
  ["text", "text"],
  ["varchar", "text"],
  ["uuid", "uuid"],
  ["date", "date"],
  ["timestamp", "timestamp"],
  ["timestamptz", "timestamptz"],
]);

/** The name without its schema, if it surely means PostgreSQL's own object. A schema before `pg_catalog` could hide that. */
export function builtIn(nodes: readonly Node[] | undefined, { searchPath }: Scope): string | undefined {
  const [name, schema] = namesOf(nodes).toReversed();
  return schema === "pg_catalog" || (schema === undefined && searchPath.indexOf("pg_catalog") <= 0)
    ? name
    : undefined;
}

/** A length would cut the value. */
function keyTypeOf(name: TypeName | undefined, list: boolean, scope: Scope): KeyType | undefined {
  const plain = name?.typmods === undefined && (name?.arrayBounds !== undefined) === list;
  return plain ? keyTypes.get(builtIn(name?.names, scope) ?? "") : undefined;
}

function literalOf({ isnull, ival, fval, sval }: A_Const, list: boolean): Constant | undefined {
  if (isnull === true) {
    return nullConstant;
  }
  if (sval !== undefined) {
    return { kind: "literal", text: sval.sval ?? "", type: null, list };
  }
  // The parser calls integers beyond 32 bits floats.
  const text = ival === undefined ? fval?.fval : String(ival.ival ?? 0);
  return text !== undefined && /^-?\d+$/.test(text) && !list
    ? { kind: "literal", text, type: "integer", list }
    : undefined;
}

function casted(source: Source | undefined, type: KeyType | undefined): Source | undefined {
  if (source === undefined || type === undefined) {
    return undefined;
  }
  if (source.kind === "column") {
    return source.type === type ? source : undefined;
  }
  return (source.type ?? type) === type ? { ...source, type } : undefined;
}

export function sourceOf(node: Node | undefined, scope: Scope, list = false): Source | undefined {
  const reference = as(node, "ColumnRef");
  if (reference !== undefined) {
    return list ? undefined : columnNamed(scope, namesOf(reference.fields));
  }
  const parameter = as(node, "ParamRef");
  if (parameter !== undefined) {
    const type = "integer" in parameter ? "integer" : null; // it stands for a number, see texts/template.ts
    return type !== null && list
      ? undefined
      : { kind: "parameter", number: parameter.number ?? 0, type, list };
  }
  const cast = as(node, "TypeCast");
  if (cast !== undefined) {
    return casted(sourceOf(cast.arg, scope, list), keyTypeOf(cast.typeName, list, scope));
  }
  const literal = as(node, "A_Const");
  return literal && literalOf(literal, list);
}

export function allKnown<T>(items: readonly (T | undefined)[]): T[] | undefined {
  return items.includes(undefined) ? undefined : (items as T[]);
}

/** The values of the array in `= ANY (…)`. */
export function elementsOf(node: Node | undefined, scope: Scope): Source[] | undefined {
  const array = as(node, "A_ArrayExpr");
  if (array !== undefined) {
    return allKnown((array.elements ?? []).map((element) => sourceOf(element, scope)));
  }
  const cast = as(node, "TypeCast");
  if (cast !== undefined) {
    const type = keyTypeOf(cast.typeName, true, scope);
    const elements = type && elementsOf(cast.arg, scope);
    return elements && allKnown(elements.map((element) => casted(element, type)));
  }
  return allKnown([sourceOf(node, scope, true)]);
}

/**
 * PostgreSQL gives the values of a list, of an array or of a column of VALUES one common type. One value of an unknown
 * kind may change what the others mean, so all are known or none.
 */
export const sourcesOf = (nodes: readonly (Node | undefined)[], scope: Scope): Source[] | undefined =>
  allKnown(nodes.map((node) => sourceOf(node, scope)));
