/** Binds a query to the schema: a tree of resources, each with its own filters, order and range. */
import type { Context } from "./context.ts";
import { Refusal } from "./errors.ts";
import type { Condition, Embedding, Item, Ordering } from "./grammar.ts";
import type { Modifier } from "./query.ts";
import { type Relationship, relationshipOf } from "./relationships.ts";
import type { Table } from "./schema.ts";
import { quote } from "./sql.ts";

export type Resource = {
  table: Table;
  /** Its name in the statement, quoted. */
  alias: string;
  items: (Exclude<Item, Embedding> | Child)[];
  conditions: Condition[];
  order: Ordering[];
  offset: number | undefined;
  limit: number | undefined;
  /** The expression for its whole row. */
  row: string;
};
export type Child = Omit<Embedding, "items"> & { relationship: Relationship; resource: Resource };

export const childrenOf = (resource: Resource): Child[] =>
  resource.items.filter((item) => item.kind === "embedding");

export function childNamed(resource: Resource, name: string): Child {
  const children = childrenOf(resource);
  const child =
    children.find((each) => (each.alias ?? each.name) === name) ??
    children.find((each) => each.name === name);
  if (child === undefined) {
    throw new Refusal(
      "PGRST108",
      `'${name}' is not an embedded resource in this request`,
      null,
      `Verify that '${name}' is included in the 'select' query parameter.`,
    );
  }
  return child;
}

function resourceOf(context: Context, table: Table, items: Item[], above: string[]): Resource {
  // PostgreSQL's messages show the alias, so it has the table's name where that can't be cut or clash.
  const readable = quote(above.length === 0 ? table.name : `${table.name}_${above.length}`);
  const alias =
    above.length === 0 || (/^\w{1,60}$/.test(table.name) && !above.includes(readable))
      ? readable
      : quote(`level ${above.length}`);
  const star = items.find(({ kind }) => kind === "star");
  const bound = items
    .filter((item) => item.kind !== "star" || item === star)
    .map((item) => {
      if (item.kind === "field" && item.aggregate !== undefined && !context.options.aggregates) {
        throw new Refusal("PGRST123", "Use of aggregate functions is not allowed");
      }
      if (item.kind !== "embedding") {
        return item;
      }
      const relationship = relationshipOf(table, context.namespace.name, item.name, item.hint);
      return {
        ...item,
        relationship,
        resource: resourceOf(context, relationship.target, item.items, [...above, alias]),
      };
    });
  return {
    table,
    alias,
    items: bound,
    conditions: [],
    order: [],
    offset: undefined,
    limit: undefined,
    row: `${alias}.*`,
  };
}

export const badRange = (details: string): Refusal =>
  new Refusal("PGRST103", "Requested range not satisfiable", details);

function modify(resource: Resource, modifier: Modifier): void {
  switch (modifier.kind) {
    case "condition":
      resource.conditions.push(modifier.condition);
      break;
    case "order":
      resource.order.push(...modifier.order);
      break;
    case "offset":
      resource.offset = Math.max(modifier.rows, 0);
      break;
    case "limit":
      if (modifier.rows < 0) {
        throw badRange("Limit should be greater than or equal to zero.");
      }
      resource.limit = modifier.rows;
      break;
    default:
      modifier satisfies never;
  }
}

/** Keeps the rows that both the parameters and the header ask for. */
function applyRange(root: Resource, header: string): void {
  const [, first, last] = /^(?:items=)?(\d{1,15})-(\d{0,15})$/.exec(header) ?? [];
  if (first === undefined) {
    return;
  }
  if (last && Number(last) < Number(first)) {
    throw badRange(
      "The lower boundary must be lower than or equal to the upper boundary in the Range header.",
    );
  }
  const end = Math.min(last ? Number(last) + 1 : Infinity, (root.offset ?? 0) + (root.limit ?? Infinity));
  root.offset = Math.max(root.offset ?? 0, Number(first));
  root.limit = end === Infinity ? undefined : Math.max(end - root.offset, 0);
}

export function limitRows(resource: Resource, most: number | undefined, isToOne = false): void {
  if (most === undefined) {
    return;
  }
  if (!isToOne) {
    resource.limit = Math.min(resource.limit ?? most, most);
  }
  for (const child of childrenOf(resource)) {
    limitRows(child.resource, most, child.relationship.isToOne);
  }
}

export function treeOf(context: Context, table: Table): Resource {
  const root = resourceOf(context, table, context.query.items, []);
  for (const modifier of context.query.modifiers) {
    modify(
      modifier.path.reduce((resource, name) => childNamed(resource, name).resource, root),
      modifier,
    );
  }
  if (context.isRead) {
    applyRange(root, context.request.headers.range ?? "");
  }
  return root;
}
