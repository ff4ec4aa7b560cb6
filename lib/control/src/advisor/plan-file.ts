/** The file of `quorate move --plan`: what `quorate shard plan --json` has printed, or only its "tables". */
import { readFileSync } from "node:fs";
import {
  checkFormat,
  decodeText,
  formats,
  isJsonObject,
  isPrintedPlan,
  messageOf,
  parseJsonText,
} from "@quorate/common";
import type { Advice } from "@quorate/sharding/advisor/index.ts";
import { z } from "zod";
import { bad } from "../error-codes.ts";
import { warn } from "../report.ts";

const declare = z.record(z.string(), z.string().nullable()).optional();
const despite = z.array(z.string()).optional();

const place = z.union(
  [
    z.strictObject({ key: z.string().min(1), declare, despite }),
    z.strictObject({ to: z.string().min(1), declare, despite }),
    z.strictObject({ reference: z.literal(true), declare, despite }),
  ],
  { error: 'write {"key": "COLUMN"}, {"reference": true} or {"to": "SHARD"}, or leave the table out' },
);

const planSchema = z.object({
  database: z.string().optional(),
  verdict: z.string().optional(),
  tables: z.record(z.string(), place),
  declare,
  despite,
  far: z.array(z.string()).optional(),
  ordered: z.array(z.string()).optional(),
});

export type PlanFile = z.infer<typeof planSchema>;

/** What `quorate shard plan --json` prints for people to read. */
const explanations = {
  reasons: true,
  tenant: true,
  candidates: true,
  tenantTables: true,
  largestTenant: true,
  calls: true,
  obstacles: true,
  details: true,
  sequences: true,
} satisfies Record<Exclude<keyof Advice, keyof PlanFile>, true>;

/** A later release may add fields, so an unknown one is refused only if it is a known one in other letters. */
function checkFieldNames(json: object, file: string): void {
  const used = [...Object.keys(planSchema.shape), "format"];
  for (const name of Object.keys(json).filter(
    (each) => !used.includes(each) && !Object.hasOwn(explanations, each),
  )) {
    const meant = used.find((each) => each === name.trim().toLowerCase());
    if (meant !== undefined) {
      throw bad(`${file} has the field "${name}": write "${meant}"`);
    }
    warn(`${file} has the unknown field "${name}", which is ignored.`);
  }
}

export function parsePlan(text: string, file: string): PlanFile {
  if (isPrintedPlan(text)) {
    throw bad(
      `${file} contains the readable report instead of JSON: save the output of "quorate shard plan --json", without 2>&1`,
    );
  }
  const json = parseJsonText(text, file);
  // A table may be called "tables", too.
  const isWhole =
    isJsonObject(json) && isJsonObject(json["tables"]) && !place.safeParse(json["tables"]).success;
  if (isWhole) {
    checkFormat(formats.shardPlan, json, file);
    checkFieldNames(json, file);
  }
  const parsed = planSchema.safeParse(isWhole ? json : { tables: json });
  if (!parsed.success) {
    const problems = parsed.error.issues.map(({ path, message }) => `${path.join(".")}: ${message}`);
    throw bad([`${file} is not a valid plan:`, ...problems].join("\n  "));
  }
  if (Object.keys(parsed.data.tables).length === 0) {
    throw bad(`${file} doesn't move any table`);
  }
  return parsed.data;
}

/** "-" is the standard input. */
export function readPlan(file: string): PlanFile {
  let bytes: Buffer;
  try {
    bytes = readFileSync(file === "-" ? 0 : file);
  } catch (error) {
    throw bad(`can't read the plan: ${messageOf(error)}`);
  }
  return parsePlan(decodeText(bytes, file), file);
}
