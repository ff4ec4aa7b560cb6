/** The `SELECT` of a resource. Each embedding is a lateral subquery. */
import { boundedItems, rowsJson } from "./bounded.ts";
import type { Context } from "./context.ts";
import { Refusal } from "./errors.ts";
import type { Ordering, Selected } from "./grammar.ts";
import type { Media } from "./media.ts";
import { clause, type Parameters, quote } from "./sql.ts";
import { type Child, childNamed, type Resource } from "./tree.ts";
import { columnSql, fieldSql, pathSql, rangeSql, type Source, sourceOf, whereSql } from "./where.ts";

/** A column of the result. `*` has no name. */
type Output = {
  name: string | undefined;
  sql: string;
  isJson?: boolean | undefined;
  aggregate?: Selected["aggregate"];
};
type Joined = {
  join: string;
  outputs: Output[];
  /** What the parent can order by. */
  columns: Output[];
};

/**
 * `open` may leave `*` to PostgreSQL, and `named` lists all columns. `spread` does so too, and leaves aggregates to
 * the parent. `raw` leaves out the representations of domains.
 */
export type Form = "open" | "named" | "spread" | "raw";

const cast = (sql: string, type: string | undefined): string =>
  type === undefined ? sql : `CAST(${sql} AS ${type})`;

function columnOutput(resource: Resource, name: string, form: Form): Output {
  const sql = columnSql(resource, name);
  const format = form === "raw" ? undefined : resource.table.columns.get(name)?.type.casts?.toJson;
  return format === undefined ? { name, sql } : { name, sql: `${format}(${sql})`, isJson: true };
}

function fieldOutput(
  resource: Resource,
  { alias, field, aggregate, cast: type }: Selected,
  form: Form,
): Output {
  if (field === undefined) {
    return { name: alias ?? "count", sql: "1", aggregate };
  }
  const key = field.path.map((step) => step.key).findLast((each) => typeof each === "string");
  const name = alias ?? aggregate?.name ?? key ?? field.name;
  const plain =
    field.path.length === 0 && aggregate === undefined ? columnOutput(resource, field.name, form) : undefined;
  return {
    name,
    sql: cast(plain?.sql ?? fieldSql(resource, field), type),
    isJson: plain?.isJson && type === undefined,
    aggregate,
  };
}

function starOutputs(resource: Resource, form: Form): Output[] {
  const columns = [...resource.table.columns.values()];
  const isOpen =
    form === "open" && !hasAggregate(resource) && !columns.some(({ type }) => type.casts?.toJson);
  return isOpen
    ? [{ name: undefined, sql: `${resource.alias}.*` }]
    : columns.map(({ name }) => columnOutput(resource, name, form));
}

export const hasAggregate = (resource: Resource): boolean =>
  resource.items.some((item) =>
    item.kind === "embedding"
      ? item.isSpread && hasAggregate(item.resource)
      : item.kind === "field" && item.aggregate !== undefined,
  );
const isEmpty = (resource: Resource): boolean =>
  resource.items.every((item) => item.kind === "embedding" && isEmpty(item.resource));

function joinedOf(
  parent: Resource,
  child: Child,
  alias: string,
  parameters: Parameters,
  mostBytes: number | undefined,
): Joined {
  const { isToOne } = child.relationship;
  const inner = selectOf(
    child.resource,
    sourceOf(parent, child),
    child.isSpread ? "spread" : "open",
    parameters,
    mostBytes,
  );
  const lateral = (sql: string): string => ` LEFT JOIN LATERAL (${sql}) ${alias} ON true`;
  const gathered = (values: string[]): string =>
    lateral(
      `SELECT ${values.map((value, at) => `coalesce(json_agg(r.${value}), '[]') AS c${at}`).join(", ")} FROM (${inner.sql}) r`,
    );
  if (!child.isSpread) {
    const bounded = mostBytes && boundedItems("to_json(r.*)", `(${inner.sql}) r`, mostBytes);
    const all = bounded ? lateral(`SELECT ${rowsJson} AS c0 FROM ${bounded} r`) : gathered(["*"]);
    return {
      join: isToOne ? lateral(inner.sql) : all,
      outputs: [
        {
          name: child.alias ?? child.name,
          sql: isToOne ? `to_json(${alias}.*)` : `${alias}.c0`,
          isJson: true,
        },
      ],
      columns: inner.outputs
        .flatMap(({ name }) => name ?? [...child.resource.table.columns.keys()])
        .map((name) => ({ name, sql: `${alias}.${quote(name)}` })),
    };
  }
  if (!isToOne && hasAggregate(child.resource)) {
    throw new Refusal(
      "PGRST127",
      "Feature not implemented",
      "Aggregates are not implemented for one-to-many or many-to-many spreads.",
    );
  }
  const outputs = inner.outputs.map((output, at) => ({
    ...output,
    sql: `${alias}.c${at}`,
    isJson: output.isJson || !isToOne,
  }));
  return {
    join: isToOne ? lateral(inner.sql) : gathered(outputs.map((_, at) => `c${at}`)),
    outputs,
    columns: outputs,
  };
}

function orderSql(
  resource: Resource,
  { embedding, field }: Ordering,
  joins: Map<Child, Joined>,
  parameters: Parameters,
): string {
  if (embedding === undefined) {
    return fieldSql(resource, field);
  }
  const child = childNamed(resource, embedding);
  if (!child.relationship.isToOne) {
    throw new Refusal(
      "PGRST118",
      `A related order on '${embedding}' is not possible`,
      `'${resource.table.name}' and '${embedding}' do not form a many-to-one or one-to-one relationship`,
    );
  }
  const selected = joins.get(child)?.columns.find(({ name }) => name === field.name);
  if (selected !== undefined) {
    return pathSql(selected.sql, undefined, field.path);
  }
  const { from, ties } = sourceOf(resource, child);
  return `(SELECT ${fieldSql(child.resource, field)} FROM ${from}${whereSql(child.resource, ties, parameters)})`;
}

export function selectOf(
  resource: Resource,
  source: Source,
  form: Form,
  parameters: Parameters,
  mostBytes?: number,
): { sql: string; outputs: Output[] } {
  const joins = new Map<Child, Joined>();
  const outputs = resource.items.flatMap((item) => {
    if (item.kind !== "embedding") {
      return item.kind === "star" ? starOutputs(resource, form) : fieldOutput(resource, item, form);
    }
    if (isEmpty(item.resource)) {
      return [];
    }
    const joined = joinedOf(resource, item, quote(`embedding ${joins.size + 1}`), parameters, mostBytes);
    joins.set(item, joined);
    return joined.outputs;
  });
  const isGrouped = form !== "spread" && hasAggregate(resource);
  const list = outputs.map(({ name, sql, aggregate, isJson }, at) => {
    if (form === "spread") {
      return `${sql} AS c${at}`;
    }
    // `json` has no equality, so it can't be grouped by.
    const value = aggregate
      ? cast(`${aggregate.name}(${sql})`, aggregate.cast)
      : cast(sql, isGrouped && isJson ? "jsonb" : undefined);
    return name === undefined || value === `${resource.alias}.${quote(name)}`
      ? value
      : `${value} AS ${quote(name)}`;
  });
  const sql = [
    `SELECT ${list.join(", ")} FROM ${source.from}`,
    ...[...joins.values()].map(({ join }) => join),
    whereSql(resource, source.ties, parameters),
    clause(
      "GROUP BY",
      isGrouped ? outputs.flatMap(({ aggregate }, at) => (aggregate ? [] : String(at + 1))) : [],
    ),
    clause(
      "ORDER BY",
      resource.order.map((each) => orderSql(resource, each, joins, parameters) + each.direction),
    ),
    rangeSql(resource, parameters),
  ].join("");
  return { sql, outputs };
}

/** CSV needs the names for its first line. A table's handler needs the table's own row. */
export function formOf(media: Media, usual: Form): Form {
  if (media.kind === "handler" && media.routine.arguments[0]?.type.relation) {
    return "raw";
  }
  return media.kind === "csv" ? "named" : usual;
}

/** The bound for the rows of one embedding, if all of them are in the answer. */
export const embeddedBytes = ({ options }: Context, media: Media): number | undefined =>
  media.kind === "handler" || ("stripsNulls" in media && media.stripsNulls) ? undefined : options.answerBytes;
