/** What `quorate import` asks of the leader, and what its check answers (docs/import.md). */
import { z } from "zod";

export const sslModes = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"] as const;

const name = z
  .string()
  .min(1)
  .refine((text) => Buffer.byteLength(text) <= 63, "a name in PostgreSQL has at most 63 bytes");

const patterns = z
  .array(z.string().regex(/^[^\0]{1,200}$/, "a name to exclude has 1 to 200 characters"))
  .default([]);

const oldNodes = z.array(z.object({ host: z.string(), port: z.int(), grpcPort: z.int() }));

export const importSpecSchema = z.object({
  /** Certificates are given as text, because any node may lead. */
  source: z.object({
    host: z.string().min(1),
    port: z.int().min(1).max(65_535),
    user: name,
    database: name,
    sslmode: z.enum(sslModes).default("prefer"),
    /** Without it, the modes that verify use the system's authorities. */
    rootCert: z.string().optional(),
    cert: z.string().optional(),
    needsChannelBinding: z.boolean().optional(),
    /** As in libpq. Some providers find the server by it. */
    options: z.string().optional(),
  }),
  /** Never shown, stored sealed (import-secrets.ts), and erased when the workflow ends. */
  secret: z.object({ password: z.string().optional(), key: z.string().optional() }).default({}),
  /** The name that the database gets in this cluster. */
  database: name,
  /** Where clients find this cluster. The old server tells them after the switch. */
  address: z.string().optional(),
  /** The old server isn't kept up to date after the switch. */
  oneWay: z.boolean().default(false),
  /** Names, in which `*` stands for any text. A table is SCHEMA.NAME, or in `public`. */
  leftOut: z.object({ schemas: patterns, tables: patterns, extensions: patterns }).optional(),
  /** The database is of a fleet, whose hosts it shares with strangers. */
  inFleet: z.literal(true).optional(),
  /** For a major upgrade: the old server is the leader of these nodes. The roles and the empty database are here already. */
  upgradeOf: oldNodes.optional(),
  /** The database is sharded: the same for each of its shards, home first. */
  shards: z
    .array(z.object({ name: z.string(), nodes: oldNodes }))
    .min(1)
    .optional(),
});

export type ImportSpec = z.output<typeof importSpecSchema>;

const findingSchema = z.object({
  level: z.enum(["blocks", "warns"]),
  /** For programs: it stays the same when the text changes. */
  topic: z.string(),
  text: z.string(),
  /** Commands, or a sentence. */
  mend: z.array(z.string()),
  /** The extensions that this cluster lacks, if the finding is about those. */
  extensions: z.array(z.string()).exactOptional(),
});

export const importReportSchema = z.object({
  /** This is null if the old server couldn't be asked. */
  source: z.object({ version: z.string(), tables: z.number(), size: z.string() }).nullable(),
  findings: z.array(findingSchema),
});

/** What the import uses on the leader, and what every other node must therefore have, too. */
export const importNeedsSchema = z.object({ locales: z.array(z.string()), extensions: z.array(z.string()) });

export type ImportNeeds = z.output<typeof importNeedsSchema>;
export type Finding = z.output<typeof findingSchema>;
export type ImportReport = z.output<typeof importReportSchema>;
