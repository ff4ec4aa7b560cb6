/** The OpenAPI 2.0 document of a schema, with what the request's role may use. */
import type { Type } from "./catalog.ts";
import type { Context } from "./context.ts";
import { jsonOrUndefined, Refusal } from "./errors.ts";
import { notAcceptable, parseAccept } from "./media.ts";
import { type Column, type Routine, type Table, writesOf } from "./schema.ts";
import type { Work } from "./types.ts";
import { contentHeaders } from "./work.ts";

const permitted = `
WITH usable AS (SELECT oid FROM pg_namespace WHERE nspname = $1 AND has_schema_privilege(oid, 'USAGE'))
SELECT 'table ' || oid FROM pg_class WHERE relnamespace IN (TABLE usable) AND relkind IN ('r', 'p', 'v', 'm', 'f')
  AND (has_any_column_privilege(oid, 'SELECT, INSERT, UPDATE') OR has_table_privilege(oid, 'DELETE'))
UNION ALL
SELECT 'function ' || oid FROM pg_proc WHERE pronamespace IN (TABLE usable) AND has_function_privilege(oid, 'EXECUTE')`;

const documentTypes = ["application/openapi+json", "application/json"];
const rowTypes = [
  "application/json",
  "application/vnd.pgrst.object+json;nulls=stripped",
  "application/vnd.pgrst.object+json",
  "text/csv",
];
const ok = { 200: { description: "OK" } };
const noContent = { 204: { description: "No Content" } };
const returns = ["return=representation", "return=minimal", "return=headers-only"];

const optional = (
  place: string,
  name: string,
  description: string | undefined,
  values?: string[],
): object => ({ name, description, in: place, type: "string", required: false, enum: values });
const shared = {
  select: optional("query", "select", "Filtering Columns"),
  order: optional("query", "order", "Ordering"),
  on_conflict: optional("query", "on_conflict", "On Conflict"),
  offset: optional("query", "offset", "Limiting and Pagination"),
  limit: optional("query", "limit", "Limiting and Pagination"),
  range: optional("header", "Range", "Limiting and Pagination"),
  rangeUnit: optional("header", "Range-Unit", "Limiting and Pagination"),
  preferCount: optional("header", "Prefer", "Preference", [
    "count=exact",
    "count=planned",
    "count=estimated",
  ]),
  preferReturn: optional("header", "Prefer", "Preference", returns),
  preferPost: optional("header", "Prefer", "Preference", [
    ...returns,
    "resolution=ignore-duplicates",
    "resolution=merge-duplicates",
  ]),
};

const reference = (section: string, name: string): object => ({
  $ref: `#/${section}/${encodeURIComponent(name.replaceAll("~", "~0").replaceAll("/", "~1"))}`,
});
const references = (...names: string[]): object[] => names.map((name) => reference("parameters", name));
const unlessEmpty = (names: string[]): string[] | undefined => (names.length > 0 ? names : undefined);

function described(comment: string | null): { summary: string | undefined; description: string | undefined } {
  const [summary, ...rest] = comment?.split("\n") ?? [];
  return { summary, description: rest.join("\n").replace(/^\n+/, "") || undefined };
}

function jsonTypeOf(name: string): { type?: string; items?: object } {
  if (name.endsWith("[]")) {
    return { type: "array", items: jsonTypeOf(name.slice(0, -2)) };
  }
  if (["smallint", "integer", "bigint"].includes(name)) {
    return { type: "integer" };
  }
  if (["numeric", "real", "double precision"].includes(name)) {
    return { type: "number" };
  }
  return name === "json" || name === "jsonb" ? {} : { type: name === "boolean" ? name : "string" };
}

const formats = new Map([
  ["smallint", "int32"],
  ["integer", "int32"],
  ["bigint", "int64"],
]);
const typeSchema = ({ base, labels }: Type): object => ({
  ...jsonTypeOf(base),
  format: formats.get(base) ?? base,
  enum: labels ?? undefined,
});

function propertyOf(table: Table, column: Column): object {
  const link = table.links
    .filter(
      (each) => each.refers && each.target.schema === table.schema && each.columns.join() === column.name,
    )
    .sort((one, other) => Number(one.target.kind === "v") - Number(other.target.kind === "v"))[0];
  const notes = [
    table.primaryKey.includes(column.name) && "This is a Primary Key.<pk/>",
    link &&
      `This is a Foreign Key to \`${link.target.name}.${link.targetColumns}\`.<fk table='${link.target.name}' column='${link.targetColumns}'/>`,
  ].filter(Boolean);
  const fallback = column.default?.replace(/^'(.*)'::[^']+$/s, (_, text: string) =>
    text.replaceAll("''", "'"),
  );
  return {
    ...typeSchema(column.type),
    description:
      [column.comment, notes.length > 0 && ["Note:", ...notes].join("\n")].filter(Boolean).join("\n\n") ||
      undefined,
    maxLength: column.length ?? undefined,
    default: jsonTypeOf(column.type.base).type === "string" ? fallback : jsonOrUndefined(fallback ?? ""),
  };
}

function definitionOf(table: Table): object {
  const columns = [...table.columns.values()];
  return {
    type: "object",
    description: table.comment ?? undefined,
    required: unlessEmpty(columns.filter((each) => each.notNull).map(({ name }) => name)),
    properties: Object.fromEntries(columns.map((column) => [column.name, propertyOf(table, column)])),
  };
}

function parametersOf({ name, columns }: Table): [string, object][] {
  return [
    [
      `body.${name}`,
      { name, description: name, in: "body", required: false, schema: reference("definitions", name) },
    ],
    ...[...columns.values()].map((column): [string, object] => [
      `rowFilter.${name}.${column.name}`,
      optional("query", column.name, column.comment ?? undefined),
    ]),
  ];
}

function tablePath(table: Table): object {
  const can = writesOf(table);
  const filters = [...table.columns.keys()].map((name) => `rowFilter.${table.name}.${name}`);
  const body = `body.${table.name}`;
  const operation = (responses: object, ...names: string[]): object => ({
    tags: [table.name],
    ...described(table.comment),
    parameters: references(...names),
    responses,
  });
  const rows = {
    200: { description: "OK", schema: { type: "array", items: reference("definitions", table.name) } },
    206: { description: "Partial Content" },
  };
  return {
    get: operation(
      rows,
      ...filters,
      "select",
      "order",
      "range",
      "rangeUnit",
      "offset",
      "limit",
      "preferCount",
    ),
    ...(can.insert && {
      post: operation({ 201: { description: "Created" } }, body, "select", "on_conflict", "preferPost"),
    }),
    ...(can.update && { patch: operation(noContent, ...filters, body, "preferReturn") }),
    ...(can.delete && { delete: operation(noContent, ...filters, "preferReturn") }),
  };
}

function functionPath(routine: Routine): object {
  const common = { tags: [`(rpc) ${routine.name}`], ...described(routine.comment), responses: ok };
  const named = routine.arguments.filter(({ name }) => name !== "");
  const schema = {
    type: "object",
    description: routine.comment ?? undefined,
    required: unlessEmpty(named.filter((each) => each.isRequired).map(({ name }) => name)),
    properties: Object.fromEntries(named.map(({ name, type }) => [name, typeSchema(type)])),
  };
  const inQuery = named.map(({ name, type, isRequired, isVariadic }) => ({
    name,
    in: "query",
    required: isRequired,
    type: "string",
    ...(type.category === "A" && !isVariadic ? { format: type.base } : typeSchema(type)),
    ...(isVariadic && { collectionFormat: "multi" }),
  }));
  return {
    ...(!routine.isVolatile && { get: { ...common, parameters: inQuery } }),
    post: { ...common, parameters: [{ name: "args", in: "body", required: true, schema }] },
  };
}

function documentOf({ namespace, options }: Context, isShown: (id: string) => boolean): object {
  const tables = [...namespace.tables.values()].filter(({ id }) => isShown(`table ${id}`));
  const routines = [...namespace.routines.values()].flat().filter(({ id }) => isShown(`function ${id}`));
  const { summary, description } = described(namespace.comment);
  const url = URL.parse(options.publicUrl ?? "");
  return {
    swagger: "2.0",
    info: { title: summary ?? "Quorate REST API", description, version: "1" },
    ...(url && { host: url.host, schemes: [url.protocol.slice(0, -1)] }),
    basePath: url?.pathname ?? "/",
    consumes: ["application/json", "text/csv"],
    produces: rowTypes,
    paths: Object.fromEntries([
      [
        "/",
        {
          get: {
            tags: ["Introspection"],
            summary: "OpenAPI description (this document)",
            produces: documentTypes,
            responses: ok,
          },
        },
      ],
      ...tables.map((table) => [`/${table.name}`, tablePath(table)]),
      ...routines.map((routine) => [`/rpc/${routine.name}`, functionPath(routine)]),
    ]),
    definitions: Object.fromEntries(tables.map((table) => [table.name, definitionOf(table)])),
    parameters: { ...shared, ...Object.fromEntries(tables.flatMap(parametersOf)) },
    securityDefinitions: {
      JWT: {
        type: "apiKey",
        in: "header",
        name: "Authorization",
        description: 'The word "Bearer", a space and the token.',
      },
    },
    security: [{}, { JWT: [] }],
  };
}

export function planOpenApi(context: Context): Work {
  const { options, namespace } = context;
  if (options.openApi === "disabled") {
    throw new Refusal("PGRST126", "Root endpoint metadata is disabled");
  }
  const accepted = parseAccept(context.request.headers.accept);
  if (!accepted.some(({ name }) => name === "*/*" || documentTypes.includes(name))) {
    throw notAcceptable(accepted);
  }
  return {
    kind: "work",
    readOnly: true,
    isolation: undefined,
    schema: namespace.name,
    settings: [],
    statements: [{ text: permitted, values: [namespace.name] }],
    end: "commit",
    finish([rows = []]) {
      const ids = new Set(rows.flat());
      const body = JSON.stringify(
        documentOf(context, (id) => options.openApi === "ignore-privileges" || ids.has(id)),
      );
      return {
        answer: {
          status: 200,
          headers: contentHeaders(context, "application/openapi+json; charset=utf-8"),
          body,
        },
        commit: true,
      };
    },
  };
}
