/** Chooses the media type of an answer, and the aggregate that makes its body. */
import { boundedItems, rowsJson } from "./bounded.ts";
import type { Context } from "./context.ts";
import { jsonType, Refusal } from "./errors.ts";
import type { Routine, Table } from "./schema.ts";
import { qualified } from "./sql.ts";

export type Media = {
  contentType: string;
  /** The options of `EXPLAIN`, if the client asks for the plan. */
  explain?: string;
} & (
  | { kind: "array" | "object"; stripsNulls: boolean }
  | { kind: "csv" | "geo" }
  /** An aggregate over the rows, or the called function itself. */
  | { kind: "handler"; routine: Routine }
);

type Accepted = { name: string; parameters: Map<string, string> };

/** The column of a function that returns plain values. */
export const valueColumn = "pgrst_scalar";
const textual = [
  "application/json",
  "application/geo+json",
  "application/openapi+json",
  "text/csv",
  "text/plain",
  "text/xml",
];
const withCharset = (name: string): string => `${name}; charset=utf-8`;

/** The most wanted comes first. */
export function parseAccept(header: string | undefined): Accepted[] {
  const weight = ({ parameters }: Accepted): number => Number(parameters.get("q") ?? 1);
  const stars = ({ name }: Accepted): number => name.split("*").length;
  return (header || "*/*")
    .split(",")
    .map((text) => ({
      name: text.split(";")[0]?.trim().toLowerCase() ?? "",
      parameters: new Map(
        [...text.matchAll(/;\s*([\w-]+)=(?:"([^"]*)"|([^;\s]*))/g)].map(([, name = "", quoted, plain]) => [
          name.toLowerCase(),
          quoted ?? plain ?? "",
        ]),
      ),
    }))
    .sort((one, other) => weight(other) - weight(one) || stars(one) - stars(other));
}

export const notAcceptable = (accepted: Accepted[]): Refusal =>
  new Refusal(
    "PGRST107",
    `None of these media types are available: ${accepted.map(({ name }) => name).join(", ")}`,
  );

function mediaOf({ name, parameters }: Accepted, handlers: Routine[]): Media | undefined {
  const vendor = /^application\/vnd\.pgrst\.(object|array)(?:\+json)?$/.exec(name)?.[1];
  if (vendor === "object" || vendor === "array") {
    const stripsNulls = parameters.get("nulls") === "stripped";
    const full = `application/vnd.pgrst.${vendor}+json${stripsNulls ? ";nulls=stripped" : ""}`;
    return {
      kind: vendor,
      stripsNulls,
      contentType: vendor === "array" && !stripsNulls ? jsonType : withCharset(full),
    };
  }
  const routine =
    handlers.find(({ returns }) => returns.name.toLowerCase() === name) ??
    handlers.find(({ returns }) => returns.name === "*/*");
  if (routine !== undefined) {
    const type = routine.returns.name === "*/*" ? "application/octet-stream" : name;
    return { kind: "handler", routine, contentType: textual.includes(type) ? withCharset(type) : type };
  }
  if (name === "text/csv" || name === "application/geo+json") {
    return { kind: name === "text/csv" ? "csv" : "geo", contentType: withCharset(name) };
  }
  return ["*/*", "application/*", "application/json"].includes(name)
    ? { kind: "array", stripsNulls: false, contentType: jsonType }
    : undefined;
}

function planMedia({ name, parameters }: Accepted, handlers: Routine[]): Media | undefined {
  const media = parseAccept(parameters.get("for") ?? "application/json").map((each) =>
    mediaOf(each, handlers),
  )[0];
  const format = name.endsWith("+json") ? "json" : "text";
  const options = ["analyze", "verbose", "settings", "buffers", "wal"].filter((option) =>
    parameters.get("options")?.split("|").includes(option),
  );
  return (
    media && {
      ...media,
      explain: [`format ${format}`, ...options].join(", ").toUpperCase(),
      contentType: withCharset(
        `application/vnd.pgrst.plan+${format}; for="${media.contentType.replace(withCharset(""), "")}"${options.length > 0 ? `; options=${options.join("|")}` : ""}`,
      ),
    }
  );
}

export function negotiate(
  { request, schema, query, options }: Context,
  table: Table,
  called?: Routine,
): Media {
  const isWholeRow = query.items.length === 1 && query.items[0]?.kind === "star";
  const handlers = [
    ...(called && !called.returnsSet && !called.row ? [called] : []),
    ...table.functions.filter((each) => each.isAggregate && isWholeRow),
    ...schema.handlers,
  ].filter(({ returns }) => returns.isDomain && returns.name.includes("/"));
  const accepted = parseAccept(request.headers.accept);
  for (const each of accepted) {
    const media = /^application\/vnd\.pgrst\.plan(?:\+json|\+text)?$/.test(each.name)
      ? options.plans && planMedia(each, handlers)
      : mediaOf(each, handlers);
    if (media) {
      return media;
    }
  }
  throw notAcceptable(accepted);
}

export const isBinary = (media: Media): boolean =>
  media.kind === "handler" && media.routine.returns.base === "bytea";

const collectionOf = (feature: string): string =>
  `json_build_object('type', 'FeatureCollection', 'features', coalesce(json_agg(${feature}), '[]'))`;

/** The body, as an aggregate over the rows of `page`. */
function bodySql(media: Media, table: Table, called: Routine | undefined): string {
  const item = called && !called.row ? `page.${valueColumn}` : "page.*";
  switch (media.kind) {
    case "array":
    case "object": {
      const json =
        media.kind === "object" || called?.returnsSet === false
          ? `coalesce(json_agg(${item}) -> 0, 'null')`
          : `coalesce(json_agg(${item}), '[]')`;
      return media.stripsNulls ? `json_strip_nulls(${json})` : json;
    }
    case "csv":
      return "string_agg(left(substr(page.*::text, 2), -1), chr(10))";
    case "geo":
      return collectionOf("st_asgeojson(page.*)::json");
    case "handler": {
      const { routine } = media;
      const value = routine.isAggregate
        ? `${qualified(routine)}(${routine.arguments[0]?.type.relation ? `page.*::${qualified(table)}` : item})`
        : `(array_agg(${item}))[1]`;
      return isBinary(media) ? `encode(${value}, 'hex')` : value;
    }
    default:
      return media satisfies never;
  }
}

export type Body = {
  readonly sql: string;
  /** What it is an aggregate over, if not the item of `FROM` that is given. */
  readonly over?: (page: string) => string;
};

/** The same within a number of bytes. What a handler makes of its rows may be small, so it has no bound. */
export function boundedBody(
  media: Media,
  table: Table,
  called: Routine | undefined,
  maxBytes: number | undefined,
): Body {
  if (maxBytes === undefined || media.kind === "handler" || called?.returnsSet === false) {
    return { sql: bodySql(media, table, called) };
  }
  const of = (item: string, sql: string, text?: string): Body => ({
    sql,
    over: (page) => `${boundedItems(item, page, maxBytes, text)} page`,
  });
  if (!("stripsNulls" in media)) {
    return media.kind === "csv"
      ? of("left(substr(page.*::text, 2), -1)", "string_agg(item, chr(10))")
      : of("st_asgeojson(page.*)::json", collectionOf("item"));
  }
  const value = called && !called.row ? `page.${valueColumn}` : "page.*";
  const stripped = (json: string): string => (media.stripsNulls ? `json_strip_nulls(${json})` : json);
  if (media.kind === "object") {
    // Further rows are only counted, for the refusal.
    return {
      sql: stripped("coalesce(json_agg(item) FILTER (WHERE nth = 1) -> 0, 'null')"),
      over: (page) =>
        `(SELECT to_json(${value}) AS item, row_number() OVER (ROWS UNBOUNDED PRECEDING) AS nth FROM ${page}) page`,
    };
  }
  const all = value === "page.*" ? rowsJson : "coalesce(json_agg(item), '[]')";
  return of(stripped(`to_json(${value})`), stripped(all));
}
