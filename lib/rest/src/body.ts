/** Reads a request's body. Values stay JSON text, so numbers keep all their digits. */
import type { Type } from "./catalog.ts";
import { jsonOrUndefined, Refusal } from "./errors.ts";
import type { Parameters } from "./sql.ts";
import type { Request } from "./types.ts";
import { isJson } from "./where.ts";

/** From a key to the JSON text of its value. */
export type BodyRow = Map<string, string>;

export const formType = "application/x-www-form-urlencoded";
const decoder = new TextDecoder("utf-8", { fatal: true });

export const contentTypeOf = ({ headers }: Request): string =>
  headers["content-type"]?.split(";")[0]?.trim().toLowerCase() || "application/json";

export function textOf({ body }: Request): string {
  try {
    return decoder.decode(body);
  } catch {
    throw new Refusal("PGRST102", "The body is not valid UTF-8");
  }
}

/** Each costs far more time and memory than its bytes, before the database has checked any privilege. */
const most = { rows: 100_000, values: 500_000, fields: 2_000 };

function bound(what: keyof typeof most, count: number): void {
  if (count > most[what]) {
    throw new Refusal("PGRST102", `The body has more than ${most[what]} ${what}`, null, "Send less at once.");
  }
}

function boundJson(text: string): void {
  let values = 0;
  let isQuoted = false;
  for (let at = 0; at < text.length; at++) {
    const char = text[at];
    if (char === "\\") {
      at++;
    } else if (char === '"') {
      isQuoted = !isQuoted;
    } else if (!isQuoted && (char === "," || char === "[" || char === "{")) {
      bound("values", ++values);
    }
  }
}

export function pairsOf(request: Request): URLSearchParams {
  const text = textOf(request);
  bound("fields", text.split("&", most.fields + 1).length); // URLSearchParams is slow on many without a value
  return new URLSearchParams(text);
}

/** Cuts a valid array into its elements, or a valid object into keys and values in turn. */
function partsOf(json: string): string[] {
  const parts: string[] = [];
  let depth = 0;
  let start = 1;
  for (let at = 1; at < json.length - 1; at++) {
    const char = json[at];
    if (char === '"') {
      for (at++; json[at] !== '"'; at++) {
        at += Number(json[at] === "\\");
      }
    } else if (char === "{" || char === "[") {
      depth++;
    } else if (char === "}" || char === "]") {
      depth--;
    } else if (depth === 0 && (char === "," || char === ":")) {
      parts.push(json.slice(start, at).trim());
      start = at + 1;
    }
  }
  const last = json.slice(start, -1).trim();
  return last === "" ? parts : [...parts, last];
}

/** Undefined if the text is JSON, but neither an object nor an array of objects. */
export function jsonRows(text: string): BodyRow[] | undefined {
  boundJson(text);
  if (jsonOrUndefined(text) === undefined) {
    throw new Refusal("PGRST102", "Empty or invalid json");
  }
  const json = text.trim();
  const objects = json.startsWith("[") ? partsOf(json) : [json];
  if (!objects.every((object) => object.startsWith("{"))) {
    return undefined;
  }
  bound("rows", objects.length);
  return objects.map((object) => {
    const parts = partsOf(object);
    const row: BodyRow = new Map();
    for (let at = 0; at < parts.length; at += 2) {
      row.set(JSON.parse(parts[at] ?? ""), parts[at + 1] ?? "");
    }
    return row;
  });
}

function csvRows(text: string): BodyRow[] {
  const field = /(?:"([^"]*(?:""[^"]*)*)"|([^",\r\n]*))(,|\r?\n|$)/y;
  const lines: (string | null)[][] = [];
  let line: (string | null)[] = [];
  for (let values = 1; field.lastIndex < text.length || line.length > 0; values++) {
    bound("values", values);
    bound("rows", lines.length);
    const [, quoted, plain = "", end] = field.exec(text) ?? [];
    if (end === undefined) {
      throw new Refusal(
        "PGRST102",
        `Line ${lines.length + 1} of the CSV has a stray quote or carriage return`,
      );
    }
    if (line.length === 0 && quoted === undefined && plain === "" && end !== ",") {
      continue;
    }
    line.push(quoted?.replaceAll('""', '"') ?? (plain === "NULL" ? null : plain));
    if (end !== ",") {
      lines.push(line);
      line = [];
    }
  }
  const [names, ...rows] = lines;
  if (names === undefined || rows.some((row) => row.length !== names.length)) {
    throw new Refusal("PGRST102", "All lines must have same number of fields");
  }
  return rows.map((row) => new Map(names.map((name, at) => [name ?? "NULL", JSON.stringify(row[at])])));
}

export const unevenKeys = (): Refusal => new Refusal("PGRST102", "All object keys must match");

export function rowsOf(request: Request): BodyRow[] {
  const type = contentTypeOf(request);
  if (type === "text/csv") {
    return csvRows(textOf(request));
  }
  if (type === formType) {
    return [new Map([...pairsOf(request)].map(([key, value]) => [key, JSON.stringify(value)]))];
  }
  if (type !== "application/json") {
    throw new Refusal("PGRST102", `Content-Type not acceptable: ${type}`);
  }
  const rows = jsonRows(textOf(request));
  if (rows === undefined) {
    throw unevenKeys();
  }
  return rows;
}

/** One JSON value for a column or an argument. A plain value is a plain parameter, so that it can name a shard. */
export function valueSql(json: string, type: Type, parameters: Parameters): string {
  if (type.category === "A" || type.category === "C") {
    return `(SELECT v FROM json_to_record(${parameters.add(`{"v":${json}}`)}) AS r (v ${type.sql}))`;
  }
  if (json === "null") {
    return parameters.add(null);
  }
  return parameters.add(json.startsWith('"') && !isJson(type) ? JSON.parse(json) : json);
}
