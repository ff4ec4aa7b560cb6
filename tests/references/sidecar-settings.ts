/** Renders the fields of sidecar.json for docs/settings.md: names and defaults of the schema, and its comments. */
import { readFileSync } from "node:fs";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import { z } from "zod";
import { withPart } from "./marks.ts";

type Field = {
  readonly properties?: Readonly<Record<string, Field>>;
  readonly default?: unknown;
};

const source = readFileSync(new URL("../../lib/config/src/sidecar-config.ts", import.meta.url), "utf8");
/** Other pages have their fields. */
const sections = ["backup", "pooler"];

export const fieldsOf = (schema: z.ZodType): Readonly<Record<string, Field>> =>
  (z.toJSONSchema(schema, { io: "input", unrepresentable: "any" }) as Field).properties ?? {};

/** The comment above a field, without its references to source files. `depth` is 1 for the top. */
function commentOf(name: string, depth: number): string | undefined {
  return new RegExp(`^ {${2 * depth}}/\\*\\* (.+) \\*/\\n +${name}:`, "m")
    .exec(source)?.[1]
    ?.replace(/ \([\w-]+\.ts\)/, "")
    .replace(/\(docs\/([\w-]+\.md)\)/, "([$1]($1))");
}

function named(name: string, { default: value }: Field): string {
  return value === undefined || typeof value === "object" ? `\`${name}\`` : `\`${name}\` (${value})`;
}

function linesOf(name: string, field: Field): string[] {
  const inner = sections.includes(name) ? [] : Object.entries(field.properties ?? {});
  const line = (names: string, text?: string): string => `- ${names}${text === undefined ? "" : `: ${text}`}`;
  if (inner.length > 0 && inner.every(([key]) => commentOf(key, 2) !== undefined)) {
    return inner.map(([key, each]) => line(named(`${name}.${key}`, each), commentOf(key, 2)));
  }
  const keys = inner.length === 0 ? "" : ` with ${inner.map(([key, each]) => named(key, each)).join(", ")}`;
  return [line(`${named(name, field)}${keys}`, commentOf(name, 1))];
}

export function withSidecarSettings(page: string, schema: z.ZodType = sidecarConfigSchema): string {
  const lines = Object.entries(fieldsOf(schema)).flatMap(([name, field]) => linesOf(name, field));
  return withPart(page, "sidecar.json", `${lines.join("\n")}\n`);
}
