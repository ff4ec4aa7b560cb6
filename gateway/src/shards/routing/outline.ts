/** The top of a large parse tree. It is cheap to pass between threads, and what was cut off is fetched when it is read. */
import type { Node } from "libpg-query";

type Tree = Record<string, unknown>;
type Path = readonly string[];
export type Outline = { readonly top: Tree; readonly cuts: readonly Path[] };

const [maxFields, longestList] = [2_000, 100];

export function outlineOf(node: Node): Outline {
  const [top, cuts]: [Tree, Path[]] = [{}, []];
  const left: [Tree, Tree, Path][] = [[node as Tree, top, []]];
  let fields = 0;
  for (const [from, to, path] of left) {
    for (const [name, value] of Object.entries(from)) {
      if (typeof value !== "object" || value === null) {
        to[name] = value;
      } else if (fields > maxFields || (Array.isArray(value) && value.length > longestList)) {
        cuts.push([...path, name]);
      } else {
        fields += Object.keys(value).length;
        to[name] = Array.isArray(value) ? [] : {};
        left.push([value as Tree, to[name] as Tree, [...path, name]]);
      }
    }
  }
  return { top, cuts };
}

const at = (tree: unknown, path: Path): unknown => path.reduce((each, name) => (each as Tree)[name], tree);

/** It reads like the whole tree. */
export function treeOf({ top, cuts }: Outline, whole: () => Node): Node {
  for (const path of cuts) {
    Object.defineProperty(at(top, path.slice(0, -1)), path.at(-1) as string, {
      enumerable: true,
      get: () => at(whole(), path),
    });
  }
  return top as Node;
}
