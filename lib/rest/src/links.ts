/** Gives tables their keys. A view has the keys of the tables whose columns it shows unchanged. */
import type { Catalog } from "./catalog.ts";
import type { Table } from "./schema.ts";

/** A foreign key, seen from one of its ends. */
export type Link = {
  name: string;
  target: Table;
  /** Whether this end has the foreign key. */
  refers: boolean;
  cardinality: "many-to-one" | "one-to-many" | "one-to-one";
  columns: string[];
  targetColumns: string[];
};

/** A view may show a key's columns many times over. */
const maxSpellings = 64;

/** Pairs of a view's column and the column that it shows, each as `relation.number`, from the stored query tree. */
function* originsOf({ id, tree }: Catalog["views"][number]): Generator<[string, string]> {
  let depth = 0;
  let number = "";
  for (const [token, own, relation, column] of tree.matchAll(
    /\\.|[{}]|:resno (\d+)|:resorigtbl (\d+) :resorigcol (\d+)/gs,
  )) {
    depth += Number(token === "{") - Number(token === "}");
    if (depth === 2) {
      number = own ?? number;
      if (relation !== undefined && relation !== "0") {
        yield [`${id}.${number}`, `${relation}.${column}`];
      }
    }
  }
}

type Spelling = { table: Table; names: string[] };

/** Returns a function that lists where some columns of a table appear together, and under which names. */
function spellingsIn(tables: Table[], catalog: Catalog): (relation: string, numbers: number[]) => Spelling[] {
  const origins = new Map(catalog.views.flatMap((view) => [...originsOf(view)]));
  const rootOf = (column: string): string => {
    let root = column;
    // Views can form a circle.
    for (let steps = 0; origins.has(root) && steps < catalog.views.length; steps++) {
      root = origins.get(root) ?? root;
    }
    return root;
  };
  const shown = Map.groupBy(
    tables.flatMap((table) =>
      [...table.columns.values()].map(({ name, number }) => ({ table, name, number })),
    ),
    ({ table, number }) => rootOf(`${table.id}.${number}`),
  );
  return (relation, numbers) => {
    const places = numbers.map((number) =>
      Map.groupBy(shown.get(`${relation}.${number}`) ?? [], ({ table }) => table),
    );
    return [...(places[0]?.keys() ?? [])].flatMap((table) => {
      let lists: string[][] = [[]];
      for (const place of places) {
        lists = lists
          .flatMap((list) => (place.get(table) ?? []).map(({ name }) => [...list, name]))
          .slice(0, maxSpellings);
      }
      return lists.map((names) => ({ table, names }));
    });
  };
}

export function addKeys(tables: Table[], catalog: Catalog): void {
  const spellings = spellingsIn(tables, catalog);
  const uniques = Map.groupBy(
    catalog.keys.filter(({ kind }) => kind !== "f"),
    ({ relation }) => relation,
  );
  for (const { name, kind, relation, columns, target, targetColumns } of catalog.keys) {
    const own = spellings(relation, columns);
    if (kind === "p") {
      for (const [table, [first]] of Map.groupBy(own, (each) => each.table)) {
        table.primaryKey.push(...(first?.names ?? []));
      }
    }
    const isUnique = uniques
      .get(relation)
      ?.some(
        (key) => key.columns.length === columns.length && key.columns.every((each) => columns.includes(each)),
      );
    for (const to of spellings(target, targetColumns ?? [])) {
      for (const from of own) {
        from.table.links.push({
          name,
          target: to.table,
          refers: true,
          cardinality: isUnique ? "one-to-one" : "many-to-one",
          columns: from.names,
          targetColumns: to.names,
        });
        to.table.links.push({
          name,
          target: from.table,
          refers: false,
          cardinality: isUnique ? "one-to-one" : "one-to-many",
          columns: to.names,
          targetColumns: from.names,
        });
      }
    }
  }
}
