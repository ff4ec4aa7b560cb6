/** Reads stored JSON: refuses a newer format, tells typos from the fields of a newer release, and keeps the latter. */
import { closeSync, constants, fstatSync, openSync, readFileSync } from "node:fs";
import { dirname } from "node:path";
import type { z } from "zod";
import { asUser, foreignOwner } from "./as-user.ts";
import { type CheckedRead, readCheckedJson } from "./durable-file.ts";
import { codeOf } from "./errors.ts";
import { checkFormat, type Format, isJsonObject } from "./formats.ts";
import { decodeText, parseJsonText, readJsonFile } from "./json-file.ts";

/** `parsed`, with all that the schema has dropped from `raw`, at any depth. */
function withUnknown(parsed: unknown, raw: unknown): unknown {
  if (Array.isArray(parsed) && Array.isArray(raw) && parsed.length === raw.length) {
    return parsed.map((each, at) => withUnknown(each, raw[at]));
  }
  if (!isJsonObject(parsed) || !isJsonObject(raw)) {
    return parsed;
  }
  const known = Object.entries(parsed).map(([key, each]) => [key, withUnknown(each, raw[key])]);
  return { ...raw, ...Object.fromEntries(known) };
}

function isWithinEdits(a: string, b: string, edits: number): boolean {
  if (a === "" || b === "") {
    return a.length + b.length <= edits;
  }
  if (a[0] === b[0]) {
    return isWithinEdits(a.slice(1), b.slice(1), edits);
  }
  const swapped = a[0] === b[1] && a[1] === b[0] ? [[2, 2]] : [];
  const skips = [[1, 1], [1, 0], [0, 1], ...swapped];
  return edits > 0 && skips.some(([i, j]) => isWithinEdits(a.slice(i), b.slice(j), edits - 1));
}

function keysOf(jsonSchema: unknown): string[] {
  if (typeof jsonSchema !== "object" || jsonSchema === null) {
    return [];
  }
  const own = "properties" in jsonSchema ? Object.keys(Object(jsonSchema.properties)) : [];
  return [...own, ...Object.values(jsonSchema).flatMap(keysOf)];
}

/** Misspelt, or in the wrong section. */
function resemblesKnown(key: string, schema: z.ZodType): boolean {
  const known = keysOf(schema.toJSONSchema({ io: "input", unrepresentable: "any" }));
  return known.some((each) => isWithinEdits(key.toLowerCase(), each.toLowerCase(), each.length > 5 ? 2 : 1));
}

/** `path`: without the numbers of list items, as in `optionalKeys`. */
function mayIgnore(format: Format, schema: z.ZodType, file: unknown, path: readonly string[]): boolean {
  const optionalKeys = isJsonObject(file) ? file["optionalKeys"] : undefined;
  const declared = ["format", "optionalKeys", ...(Array.isArray(optionalKeys) ? optionalKeys : [])];
  if (format.writer === "quorate" || declared.includes(path.join("."))) {
    return true;
  }
  return format.writer === "both" && !resemblesKnown(path.at(-1) ?? "", schema);
}

/**
 * Like `schema.safeParse(value)`, but throws `newer_format`. The result has the unknown fields, so a writer keeps them by
 * spreading it. Configuration that people write comes without them: it is rewritten from the file, which has no defaults.
 */
export function parseStored<T>(
  format: Format,
  schema: z.ZodType<T>,
  value: unknown,
  where: string,
): z.ZodSafeParseResult<T> {
  checkFormat(format, value, where);
  let result = schema.safeParse(value);
  if (!result.success) {
    const known = structuredClone(value);
    for (const issue of result.error.issues) {
      const section = issue.path.filter((step) => typeof step === "string");
      for (const key of issue.code === "unrecognized_keys" ? issue.keys : []) {
        if (mayIgnore(format, schema, value, [...section, key])) {
          delete Object(issue.path.reduce((at, step) => Object(at)[step], known))[key];
        }
      }
    }
    result = schema.safeParse(known);
  }
  return result.success && format.writer !== "people"
    ? { success: true, data: withUnknown(result.data, value) as T }
    : result;
}

export type StoredRead<T> = Exclude<CheckedRead, { kind: "ok" }> | { readonly kind: "ok"; readonly value: T };

/** Of a file with a checksum. A newer format throws: nobody may take it for damage, and replace the file. */
export async function readStored<T>(
  format: Format,
  schema: z.ZodType<T>,
  file: string,
): Promise<StoredRead<T>> {
  const read = await readCheckedJson(file);
  if (read.kind !== "ok") {
    return read;
  }
  const parsed = parseStored(format, schema, read.value, file);
  return parsed.success
    ? { kind: "ok", value: parsed.data }
    : { kind: "damaged", reason: "its fields are not the expected ones" };
}

/** Undefined: it is a link, symbolic or hard. */
function readUnlessLink(file: string): Buffer | undefined {
  let fd: number;
  try {
    fd = openSync(file, constants.O_RDONLY | constants.O_NOFOLLOW);
  } catch (error) {
    if (codeOf(error) === "ELOOP") {
      return undefined;
    }
    throw error;
  }
  try {
    return fstatSync(fd).nlink > 1 ? undefined : readFileSync(fd);
  } finally {
    closeSync(fd);
  }
}

/** The directory's owner will see what is written back, so root follows a link there with that user's rights. */
export function readJsonToEdit<T>(file: string): T {
  const owner = foreignOwner(dirname(file));
  const bytes = (owner && readUnlessLink(file)) ?? asUser(owner, () => readFileSync(file));
  return parseJsonText(decodeText(bytes, file), file) as T;
}

/** As it was saved, without defaults: to change a part, and write it again. */
export function readToEdit<T = Record<string, unknown>>(format: Format, file: string): T {
  const value = readJsonToEdit<T>(file);
  checkFormat(format, value, file);
  return value;
}

/** Throws only `newer_format`. A file that is missing or damaged is left to its reader. */
export function checkFileFormat(format: Format, file: string): void {
  let value: unknown;
  try {
    value = readJsonFile(file);
  } catch {
    return;
  }
  checkFormat(format, isJsonObject(value) && "checksum" in value ? value["data"] : value, file);
}
