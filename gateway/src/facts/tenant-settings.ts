/**
 * Finds the settings by which a text names a tenant, as in `SET LOCAL app.tenant = 7` or `set_config('app.tenant', $1,
 * true)`. Only the statistics use them, so it reads the usual forms without the parser, and passes over all others.
 */
import { isUtf8 } from "node:buffer";
import { BindReader } from "@quorate/wire/frontend.ts";

export const tenantSetting =
  /^(?!quorate\.).+\.(current_)?(tenant|org|organi[sz]ation|account|workspace|team|customer|company)(_?(id|key|name|slug))?$/;

/** A constant, or the number of a parameter. */
type Given = string | number;
export type Assignment = { readonly name: Given; readonly value: Given };
export type SettingValues = ReadonlyMap<string, string>;

/** Only the beginning of a text, and of a parameter, is read. */
const longestRead = 4_096;

/** A whole token, or only the beginning of a comment or of something in quotes. */
const tokenStart = /--|\/\*|\$(?:[a-z_]\w{0,62})?\$|[en]?'|"|-?\d[\d.]*|[\w$\u0080-\uffff]+|::|\S/gi;
const isWord = (text = ""): boolean => /^[\w\u0080-\uffff][^']*$/.test(text);
const namesTenant = (name: string): boolean => name === "search_path" || tenantSetting.test(name);

/** Returns the end of the token that begins with `start`, which reaches up to `from`. */
function endOfToken(text: string, start: string, from: number): number {
  const quote = start.at(-1);
  if (quote === "'" || quote === '"') {
    const hasEscapes = start.toLowerCase() === "e'";
    let at = from;
    while (at < text.length && (text[at] !== quote || text[at + 1] === quote)) {
      at += text[at] === quote || (hasEscapes && text[at] === "\\") ? 2 : 1;
    }
    return at + 1;
  }
  const isTag = start.length > 1 && start[0] === "$" && quote === "$";
  const closing = start === "--" ? "\n" : start === "/*" ? "*/" : isTag ? start : "";
  const at = text.indexOf(closing, from);
  return at < 0 ? text.length : at + closing.length;
}

/** Words come in lower case. Strings and quoted names keep their quotes, and comments are left out. */
function tokensOf(whole: string): string[] {
  const text = whole.slice(0, longestRead);
  const tokens: string[] = [];
  tokenStart.lastIndex = 0;
  for (let found = tokenStart.exec(text); found !== null; found = tokenStart.exec(text)) {
    const [start] = found;
    tokenStart.lastIndex = endOfToken(text, start, tokenStart.lastIndex);
    if (start !== "--" && start !== "/*") {
      tokens.push(isWord(start) ? start.toLowerCase() : text.slice(found.index, tokenStart.lastIndex));
    }
  }
  return tokens;
}

function unquoted(text: string): string {
  const [, quote, inner = ""] = /^[en]?(['"])([\s\S]*)\1$/i.exec(text) ?? [];
  return quote === undefined ? text : inner.replaceAll(quote + quote, quote);
}

/** The tokens are those after the word SET. */
function ofSet(tokens: readonly string[]): Assignment[] {
  const from = tokens[0] === "local" || tokens[0] === "session" ? 1 : 0;
  const equals = tokens.findIndex((each) => each === "=" || each === "to");
  const name = tokens.slice(from, equals).map(unquoted).join("").toLowerCase();
  const values = tokens.slice(equals + 1).filter((each) => each !== ",");
  const value = values[0] === "default" ? "" : values.map(unquoted).join(", ");
  return equals > 0 && namesTenant(name) ? [{ name, value }] : [];
}

/** A constant or a parameter, with any casts. Undefined for an expression that only the server can compute. */
function givenBy(argument: readonly string[] = []): Given | undefined {
  const [first = "", ...casts] = argument.filter((each) => !["(", ")", "cast"].includes(each));
  if (!casts.every((each) => each === "::" || isWord(each))) {
    return undefined;
  }
  if (/^\$\d+$/.test(first)) {
    return Number(first.slice(1));
  }
  return /^([en]?'|-?\d)/i.test(first) ? unquoted(first) : undefined;
}

/** The arguments of set_config() begin at `start`. */
function ofCall(tokens: readonly string[], start: number): Assignment[] {
  const given: string[][] = [[]];
  for (let at = start, depth = 0; at < tokens.length && depth >= 0 && given.length <= 2; at++) {
    const each = tokens[at] as string;
    depth += Number(each === "(") - Number(each === ")");
    if (each === "," && depth === 0) {
      given.push([]);
    } else {
      given.at(-1)?.push(each);
    }
  }
  const [name, value] = [givenBy(given[0]), givenBy(given[1])];
  const isWanted = typeof name === "string" ? namesTenant(name.toLowerCase()) : name !== undefined;
  return isWanted && value !== undefined ? [{ name: name as Given, value }] : [];
}

/** A setting for the whole session counts too, because the session takes it over only when the transaction commits. */
export function tenantAssignmentsIn(text: string): Assignment[] {
  const tokens = tokensOf(text);
  const found = tokens.flatMap((each, at) => {
    if (each === "set" && (at === 0 || tokens[at - 1] === ";")) {
      const end = tokens.indexOf(";", at);
      return ofSet(tokens.slice(at + 1, end < 0 ? undefined : end));
    }
    return each === "set_config" && tokens[at + 1] === "(" ? ofCall(tokens, at + 2) : [];
  });
  // PostgREST and our REST API set the path for each request. It names the API's schema, and no tenant.
  return tokens.includes("'request.method'") ? found.filter(({ name }) => name !== "search_path") : found;
}

/** [start, end) is a text in a message. */
export const tenantAssignmentsAt = (bytes: Buffer, start: number, end: number): Assignment[] =>
  tenantAssignmentsIn(bytes.utf8Slice(start, Math.min(end, start + longestRead)));

/** The gateway may not know a parameter's type. A binary value that is no text is taken for an integer or a UUID. */
function textOf(value: Buffer, isBinary: boolean): string {
  if (!isBinary || (isUtf8(value) && value.every((byte) => byte >= 0x20))) {
    return value.toString();
  }
  if (value.length === 2 || value.length === 4 || value.length === 8) {
    return String(value.length === 8 ? value.readBigInt64BE() : value.readIntBE(0, value.length));
  }
  return value.toString("hex").replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, "$1-$2-$3-$4-$5");
}

/** A null resets a setting, so it is read as the empty text. */
function parameterIn(bind: Buffer | undefined, number: number): string | undefined {
  const reader = new BindReader();
  if (bind === undefined || !reader.begin(bind, 0, bind.length) || number < 1 || number > reader.count) {
    return undefined;
  }
  for (let each = 0; each < number; each++) {
    if (!reader.readValue(bind)) {
      return undefined;
    }
  }
  const { valueAt, valueEnd, form } = reader;
  return textOf(bind.subarray(valueAt, Math.min(valueEnd, valueAt + longestRead)), form === "binary");
}

/** `bind` is what follows the names in Bind. Returns undefined if none of them turns out to name a tenant. */
export function tenantValuesOf(assignments: readonly Assignment[], bind?: Buffer): SettingValues | undefined {
  const read = (given: Given) => (typeof given === "string" ? given : parameterIn(bind, given));
  const values = new Map<string, string>();
  for (const assignment of assignments) {
    const name = read(assignment.name)?.toLowerCase() ?? "";
    const value = namesTenant(name) ? read(assignment.value) : undefined;
    if (value !== undefined) {
      values.set(name, value);
    }
  }
  return values.size === 0 ? undefined : values;
}
