/** Small readers of PostgreSQL's parse tree. */
import type { Node } from "libpg-query";

type Tag = Node extends infer Each ? (Each extends unknown ? keyof Each : never) : never;
type Content<Name extends Tag> = Extract<Node, Record<Name, unknown>>[Name];

/** The node's content, if it has this tag. */
export function as<Name extends Tag>(node: Node | undefined, tag: Name): Content<Name> | undefined {
  return (node as Partial<Record<Name, Content<Name>>> | undefined)?.[tag];
}

export const tagOf = (node: Node): string => Object.keys(node)[0] ?? "";

/** The parts of a dotted name. A star is the empty string, which no identifier can be. */
export const namesOf = (nodes: readonly Node[] | undefined): string[] =>
  (nodes ?? []).map((node) => as(node, "String")?.sval ?? "");

export const itemsOf = (node: Node | undefined): Node[] => as(node, "List")?.items ?? [];

/** Calls `visit` for each field at any depth, and skips what is inside a field if it returns false. */
export function walk(tree: unknown, visit: (field: string, value: unknown) => boolean): void {
  if (Array.isArray(tree)) {
    for (const each of tree) {
      walk(each, visit);
    }
  } else if (typeof tree === "object" && tree !== null) {
    for (const field in tree) {
      const value = (tree as Record<string, unknown>)[field];
      if (typeof value === "object" && visit(field, value)) {
        walk(value, visit);
      }
    }
  }
}

/** `t.*` or `(row).*`: it stands for any number of columns. */
export function isStar(node: Node | undefined): boolean {
  const last = (as(node, "ColumnRef")?.fields ?? as(node, "A_Indirection")?.indirection)?.at(-1);
  return as(last, "A_Star") !== undefined;
}
