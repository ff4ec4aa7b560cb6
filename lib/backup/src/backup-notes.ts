/**
 * What Quorate notes about a backup. The notes are pgBackRest's annotations, so they are in the repository, every node
 * sees them, and they go with their backup. A note that can't be read counts as absent. Pure.
 */
import { z } from "zod";

const badFileSchema = z.object({
  /** In the data directory: base/5/16384. */
  path: z.string(),
  /** Block numbers, the first ones. Empty: unknown, or the file ends within a page. */
  pages: z.array(z.number()),
  database: z.string().nullable(),
  table: z.string().nullable(),
});

const verifiedSchema = z.object({
  /** When the run began. */
  atMs: z.number(),
  /** When the whole repository was read last. */
  wholeAtMs: z.number(),
  /** The newest segment that was read. */
  segment: z.string(),
  /** They are in the archive, but not as they were written. */
  badSegments: z.array(z.string()),
});

const schemas = {
  /** Whose files were copied. */
  node: z.string(),
  /** The release of PostgreSQL, such as "18.6", on the node that made it. */
  postgres: z.string(),
  /** The nodes of the damaged backups directly before this one, oldest first. */
  damagedBefore: z.array(z.string()),
  badFiles: z.array(badFileSchema),
  /** What a verification has found wrong with its files in the repository. */
  broken: z.string(),
  /** How far the verification of the repository has come. The newest of these counts. */
  verified: verifiedSchema,
  /** An online major upgrade has replaced the cluster. This is the stanza of the new one. */
  supersededBy: z.string(),
} as const;

export type BadFile = z.infer<typeof badFileSchema>;
export type Verified = z.infer<typeof verifiedSchema>;
export type BackupNotes = { readonly [Name in keyof typeof schemas]?: z.infer<(typeof schemas)[Name]> };

const prefix = "quorate-";

function decoded(text: unknown): unknown {
  try {
    return JSON.parse(Buffer.from(String(text), "base64url").toString("utf8"));
  } catch {
    return undefined;
  }
}

export function readNotes(annotations: Readonly<Record<string, unknown>>): BackupNotes {
  const entries = Object.entries(schemas).flatMap(([name, schema]) => {
    const text = annotations[prefix + name];
    const parsed = text === undefined ? undefined : schema.safeParse(decoded(text));
    return parsed?.success === true ? [[name, parsed.data]] : [];
  });
  return Object.fromEntries(entries) as BackupNotes;
}

/** For `backup` and `annotate`. Null removes a note. Names of tables pass through several parsers, so all is encoded. */
export function noteOptions(
  notes: { readonly [Name in keyof BackupNotes]: BackupNotes[Name] | null },
): string[] {
  return Object.entries(notes).map(([name, value]) => {
    const text = value === null ? "" : Buffer.from(JSON.stringify(value)).toString("base64url");
    return `--annotation=${prefix}${name}=${text}`;
  });
}
