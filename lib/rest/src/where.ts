/** Which rows a resource has, as SQL: its filters, and how it hangs on its parent. */
import type { Type } from "./catalog.ts";
import { Refusal } from "./errors.ts";
import type { Condition, Filter } from "./grammar.ts";
import type { Link } from "./links.ts";
import type { Field } from "./scanner.ts";
import type { Table } from "./schema.ts";
import { arrayText, clause, nameAsString, type Parameters, qualified, quote } from "./sql.ts";
import { type Child, childrenOf, type Resource } from "./tree.ts";

/** Where rows come from, and the conditions that tie them to their parent. */
export type Source = { from: string; ties: string[] };

export const isJson = (type: Type | undefined): boolean => type?.base === "json" || type?.base === "jsonb";
export const typeOf = (table: Table, name: string): Type | undefined =>
  table.columns.get(name)?.type ?? table.functions.find((each) => each.name === name)?.returns;

export function pathSql(value: string, type: Type | undefined, path: Field["path"]): string {
  if (path.length === 0) {
    return value;
  }
  const steps = path.map(
    ({ arrow, key }) => ` ${arrow} ${typeof key === "number" ? key : nameAsString(key)}`,
  );
  return `(${isJson(type) ? value : `to_jsonb(${value})`}${steps.join("")})`;
}

/** The system's columns, and `select=count`, which PostgREST's clients use. */
const ofEveryTable = ["tableoid", "ctid", "xmin", "xmax", "cmin", "cmax", "count"];

/** PostgreSQL reads an unknown name as a call with the row: `json_agg` would give all rows in one, past any limit. */
export function columnSql({ alias, table }: Resource, name: string): string {
  if (typeOf(table, name) === undefined && !ofEveryTable.includes(name)) {
    throw new Refusal("42703", `column ${alias.slice(1, -1)}.${name} does not exist`);
  }
  return `${alias}.${quote(name)}`;
}

export const fieldSql = (resource: Resource, { name, path }: Field): string =>
  pathSql(columnSql(resource, name), typeOf(resource.table, name), path);

function filterSql(resource: Resource, { field, test }: Filter, parameters: Parameters): string {
  const left = fieldSql(resource, field);
  const type = field.path.length === 0 ? typeOf(resource.table, field.name) : undefined;
  const parse = type?.casts?.fromText;
  const one = (value: string): string =>
    parse ? `${parse}(${parameters.add(value)}::text)` : parameters.add(value);
  const many = (value: string): string =>
    parse ? `ARRAY(SELECT ${parse}(unnest(${parameters.add(value)}::text[])))` : parameters.add(value);
  switch (test.kind) {
    case "is":
      return `${left} IS ${test.what}`;
    case "in":
      return `${left} = ANY (${many(arrayText(test.values))})`;
    case "compare":
      if (test.quantifier !== undefined) {
        return `${left} ${test.operator} ${test.quantifier} (${many(test.value)})`;
      }
      return `${left} ${test.operator} ${test.operator.endsWith("LIKE") ? parameters.add(test.value) : one(test.value)}`;
    case "search": {
      const language = test.language === undefined ? "" : `${nameAsString(test.language)}, `;
      return `${type?.base === "tsvector" ? left : `to_tsvector(${language}${left})`} @@ ${test.parser}(${language}${parameters.add(test.value)})`;
    }
    default:
      return test satisfies never;
  }
}

/** The embedding that a filter tests for null. Other tests mean the column of that name. */
export function testedChild(resource: Resource, { field, test }: Filter): Child | undefined {
  const child = childrenOf(resource).find((each) => (each.alias ?? each.name) === field.name);
  if (child === undefined || (test.kind === "is" && test.what.endsWith("NULL") && field.path.length === 0)) {
    return child;
  }
  if (resource.table.columns.has(field.name)) {
    return undefined;
  }
  throw new Refusal(
    "PGRST120",
    `Bad operator on the '${field.name}' embedded resource`,
    "Only is null or not is null filters are allowed on embedded resources",
  );
}

export function conditionSql(resource: Resource, condition: Condition, parameters: Parameters): string {
  const not = condition.isNegated ? "NOT " : "";
  if (condition.kind === "logic") {
    return `${not}(${condition.parts.map((part) => conditionSql(resource, part, parameters)).join(` ${condition.operator} `)})`;
  }
  const child = testedChild(resource, condition);
  if (child === undefined) {
    return not + filterSql(resource, condition, parameters);
  }
  const asksForNull = condition.test.kind === "is" && condition.test.what === "NULL";
  return (asksForNull === condition.isNegated ? "" : "NOT ") + existsSql(resource, child, parameters);
}

export function sourceOf(parent: Resource, { relationship, resource }: Child): Source {
  if (relationship.kind === "computed") {
    return {
      from: `${qualified(relationship.routine)}(${parent.row}::${qualified(parent.table)}) ${resource.alias}`,
      ties: [],
    };
  }
  const tie = (near: string, link: Link, far: string): string[] =>
    link.columns.map(
      (column, at) => `${far}.${quote(link.targetColumns[at] ?? "")} = ${near}.${quote(column)}`,
    );
  const { link, onward } = relationship;
  const from = `${qualified(resource.table)} ${resource.alias}`;
  if (onward === undefined) {
    return { from, ties: tie(parent.alias, link, resource.alias) };
  }
  const junction = quote("the junction");
  return {
    from: `${qualified(link.target)} ${junction}, ${from}`,
    ties: [...tie(parent.alias, link, junction), ...tie(junction, onward, resource.alias)],
  };
}

export function rangeSql({ limit, offset }: Resource, parameters: Parameters): string {
  return (
    (limit === undefined ? "" : ` LIMIT ${parameters.add(String(limit))}`) +
    (offset === undefined ? "" : ` OFFSET ${parameters.add(String(offset))}`)
  );
}

function existsSql(parent: Resource, child: Child, parameters: Parameters): string {
  const { resource } = child;
  const rows = matchingSql(resource, sourceOf(parent, child), parameters);
  // A range keeps PostgreSQL from making this a join, so it is there only if it can change the outcome.
  return `EXISTS (${rows}${resource.offset || resource.limit === 0 ? rangeSql(resource, parameters) : ""})`;
}

export function whereSql(resource: Resource, ties: string[], parameters: Parameters): string {
  parameters.countSubquery();
  return clause(
    "WHERE",
    [
      ...ties,
      ...resource.conditions.map((condition) => conditionSql(resource, condition, parameters)),
      ...childrenOf(resource)
        .filter((child) => child.isInner)
        .map((child) => existsSql(resource, child, parameters)),
    ],
    " AND ",
  );
}

/** The rows that pass the filters, without columns, order and range. */
export const matchingSql = (resource: Resource, { from, ties }: Source, parameters: Parameters): string =>
  `SELECT 1 FROM ${from}${whereSql(resource, ties, parameters)}`;
