/**
 * A statement that no shard can run whole, because it writes a reference table in or beside a WITH query, or joins a
 * sharded table that it writes with a temporary one. The gateway runs the WITH queries and reads the temporary tables as
 * statements of their own, and gives their rows to the later parts (texts/parts.ts).
 */
import type { CommonTableExpr, Node, RangeVar, WithClause } from "libpg-query";
import type { Part, Parts } from "../plans.ts";
import type { Needs, Setting } from "./needs.ts";
import { as, tagOf, walk } from "./tree.ts";

/** Stands for a query that has run. Its columns are unknown. */
const anyRows: Node = {
  SelectStmt: {
    targetList: [{ ResTarget: { val: { ColumnRef: { fields: [{ A_Star: {} }] } } } }],
    fromClause: [{ RangeVar: { schemaname: "pg_catalog", relname: "pg_class" } }],
  },
};

/** The names without a schema that a tree reads. The table of a write is no such node. */
function namesReadIn(tree: unknown): string[] {
  const names = new Set<string>();
  walk(tree, (field, value) => {
    const table = field === "RangeVar" ? (value as RangeVar) : undefined;
    void (table !== undefined && table.schemaname === undefined && names.add(table.relname ?? ""));
    return true;
  });
  return [...names];
}

/**
 * PostgreSQL runs a WITH query when it is first read, and then the writes that nobody has read, the last one first.
 * Gives their indexes in that order. The main statement has the index after the last query.
 */
function orderOf(queries: readonly CommonTableExpr[], main: unknown, parts: number): number[] {
  const [begun, order] = [new Set<number>(), [] as number[]];
  const run = (at: number): void => {
    if (at >= 0 && !begun.has(at)) {
      begun.add(at);
      const names = namesReadIn(queries[at]?.ctequery ?? main);
      names.forEach((name) => void run(queries.slice(0, at).findIndex(({ ctename }) => ctename === name)));
      order.push(at);
    }
  };
  for (let at = queries.length; at >= 0; at--) {
    void ((at === queries.length || at < parts) && run(at));
  }
  return order.flatMap((at) => (at === queries.length ? parts : at < parts ? at : []));
}

/** Undefined: parts don't help, or could give another result. `read` reads a statement. */
export function partsOf(node: Node, setting: Setting, read: (node: Node) => Needs): Parts | undefined {
  const statement = Object.values(node)[0] as { readonly withClause?: WithClause };
  const { ctes = [], recursive = false } = statement.withClause ?? {};
  const all = ctes.flatMap((each) => as(each, "CommonTableExpr") ?? []);
  const isWrite = ({ ctequery }: (typeof all)[number]): boolean => as(ctequery, "SelectStmt") === undefined;
  const first = all.slice(0, all.findLastIndex(isWrite) + 1);
  const whole = read(node);
  const temporary = namesReadIn(node).filter(
    (name) => setting.temporary?.has(name) === true && !all.some(({ ctename }) => ctename === name),
  );
  const writesCopies = whole.written.some(({ relation }) => relation?.kind === "reference");
  const helps = first.length > 0 ? writesCopies || temporary.length > 0 : temporary.length > 0;
  if (!helps || whole.written.length === 0 || (recursive && first.length > 0)) {
    return undefined;
  }
  const queries: Part[] = [];
  for (const [at, query] of first.entries()) {
    const others = all.map((each, index) => ({
      CommonTableExpr: index > at ? each : { ...each, ctequery: anyRows },
    }));
    const later = read({ [tagOf(node)]: { ...statement, withClause: { ctes: others } } } as Node);
    const target =
      (Object.values(query.ctequery ?? {})[0] as { relation?: RangeVar }).relation?.relname ?? "";
    const readsCode = later.traits.has("own code") || later.traits.has("declared code");
    // On one server, no part of a statement sees what another one has written.
    if (isWrite(query) && (later.read.has(target) || temporary.includes(target) || readsCode)) {
      return undefined;
    }
    const mustNotChange = isWrite(query) ? [...later.read] : [];
    queries.push({ name: query.ctename ?? "", uses: namesReadIn(query.ctequery), mustNotChange });
  }
  const order = orderOf(all, { ...statement, withClause: undefined }, first.length);
  return { temporary, queries, writesCopies, order };
}
