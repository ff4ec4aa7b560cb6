/** What `pgbackrest info` says, in our words. Pure. */
import type { BackupType } from "@quorate/config/backup-config.ts";
import { z } from "zod";
import { type BackupNotes, readNotes, type Verified } from "./backup-notes.ts";

export { type ArchiveListing, emptyListing, parseListing } from "./archive-listing.ts";

export type Backup = Omit<BackupNotes, "verified"> & {
  readonly label: string;
  readonly type: BackupType;
  readonly startedAtMs: number;
  readonly stoppedAtMs: number;
  /** First and last WAL segment that it needs. */
  readonly walStart: string;
  readonly walStop: string;
  readonly lsnStart: string;
  readonly lsnStop: string;
  readonly databaseBytes: number;
  /** What this backup itself takes in the repository. */
  readonly repositoryBytes: number;
  /** The backup that it builds on. */
  readonly prior?: string;
  /** It has damaged pages, or is `broken`. It counts for nothing, and is restored only on request. */
  readonly damaged: boolean;
  /** A recovery or a promotion went on without its last commits. Only `markAbandoned()` sets this. */
  readonly abandoned?: boolean;
  readonly systemIdentifier: string | null;
  /** Of PostgreSQL. */
  readonly major?: number | undefined;
};

/** What the repository has of one system identifier. Each upgrade in place begins another generation. */
export type Generation = {
  /** Oldest first. */
  readonly backups: readonly Backup[];
  /** Its part of the archive: "18-1". */
  readonly archiveId: string | null;
  readonly systemIdentifier?: string | null;
};

export type RepositoryInfo =
  | { readonly kind: "absent" }
  | { readonly kind: "unusable"; readonly message: string }
  | (Generation & {
      readonly kind: "ok";
      /** A backup runs on this machine. */
      readonly locked: boolean;
      /** Those before the present one, oldest first. */
      readonly former?: readonly Generation[];
      readonly verified?: Verified;
    });

export const allBackups = (info: RepositoryInfo): Backup[] =>
  info.kind === "ok" ? [...(info.former ?? []), info].flatMap(({ backups }) => backups) : [];

const statusSchema = z.object({ code: z.number(), message: z.string() });
const infoSchema = z.array(
  z.object({
    name: z.string(),
    status: statusSchema.extend({
      lock: z.object({ backup: z.object({ held: z.boolean() }) }).optional(),
    }),
    repo: z.array(z.object({ status: statusSchema })).default([]),
    archive: z.array(z.object({ id: z.string(), database: z.object({ id: z.number() }) })).default([]),
    db: z
      .array(
        z.object({
          id: z.number(),
          version: z.coerce.number().optional(),
          "system-id": z.union([z.number(), z.string()]),
        }),
      )
      .default([]),
    backup: z
      .array(
        z.object({
          label: z.string(),
          type: z.enum(["full", "diff", "incr"]),
          error: z.boolean().nullish(),
          prior: z.string().nullish(),
          annotation: z.record(z.string(), z.unknown()).nullish(),
          archive: z.object({ start: z.string().nullable(), stop: z.string().nullable() }),
          lsn: z.object({ start: z.string(), stop: z.string() }).optional(),
          timestamp: z.object({ start: z.number(), stop: z.number() }),
          database: z.object({ id: z.number() }),
          info: z.object({
            size: z.number(),
            repository: z.object({ delta: z.number().optional(), size: z.number().optional() }),
          }),
        }),
      )
      .default([]),
  }),
);

/** Codes of pgBackRest's info: 1 and 2 mean that there is nothing yet. */
const missingStanza = 1;
const unusableCodes: ReadonlySet<number> = new Set([4, 99]);

/**
 * System identifiers don't fit into a JavaScript number: keep them as text. What pgBackRest quotes of a file that it
 * can't decrypt is in its messages as it is, control characters included.
 */
function parseInfoJson(text: string): unknown {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is to be removed
  return JSON.parse(text.replace(/[\x00-\x1f]/g, " ").replace(/("system-id":)(\d+)/g, '$1"$2"'));
}

export function parseInfo(text: string, stanza: string): RepositoryInfo {
  const stanzas = infoSchema.parse(parseInfoJson(text));
  const found = stanzas.find(({ name }) => name === stanza);
  if (found === undefined || found.status.code === missingStanza) {
    return { kind: "absent" };
  }
  const bad = [found.status, ...found.repo.map(({ status }) => status)].find(({ code }) =>
    unusableCodes.has(code),
  );
  if (bad !== undefined) {
    const detail = found.repo.find(({ status }) => status.code === 99)?.status.message ?? bad.message;
    return { kind: "unusable", message: detail };
  }
  const systemOf = (id: number | undefined): string | null => {
    const db = found.db.find((each) => each.id === id);
    return db === undefined ? null : String(db["system-id"]);
  };
  const notes = new Map<string, BackupNotes>();
  let verified: Verified | undefined;
  for (const { label, prior, annotation } of found.backup) {
    const { verified: progress, ...own } = readNotes(annotation ?? {});
    const inherits = notes.get(prior ?? "")?.broken !== undefined;
    notes.set(label, inherits ? { broken: `it builds on ${prior}, which is broken`, ...own } : own);
    // Each run notes its progress on the newest backup. That order holds even if a clock was wrong.
    verified = progress ?? verified;
  }
  const generation = (db: (typeof found.db)[number] | undefined): Generation => ({
    systemIdentifier: systemOf(db?.id),
    archiveId: found.archive.find(({ database }) => database.id === db?.id)?.id ?? null,
    backups: found.backup
      .filter(({ database }) => database.id === db?.id)
      .map((each) => ({
        label: each.label,
        type: each.type,
        startedAtMs: each.timestamp.start * 1000,
        stoppedAtMs: each.timestamp.stop * 1000,
        walStart: each.archive.start ?? "",
        walStop: each.archive.stop ?? "",
        lsnStart: each.lsn?.start ?? "0/0",
        lsnStop: each.lsn?.stop ?? "0/0",
        databaseBytes: each.info.size,
        repositoryBytes: each.info.repository.delta ?? each.info.repository.size ?? 0,
        damaged: each.error === true || notes.get(each.label)?.broken !== undefined,
        systemIdentifier: systemOf(each.database.id),
        major: db?.version,
        ...(typeof each.prior === "string" ? { prior: each.prior } : {}),
        ...notes.get(each.label),
      })),
  });
  return {
    kind: "ok",
    locked: found.status.lock?.backup.held === true,
    ...generation(found.db.at(-1)),
    former: found.db.slice(0, -1).map(generation),
    ...(verified === undefined ? {} : { verified }),
  };
}

const errorListSchema = z.array(
  z.object({ backup: z.array(z.object({ "error-list": z.array(z.string()).optional() })).default([]) }),
);

/** Of `info --set`: the files with damaged pages. */
export function parseDamagedFiles(text: string): string[] {
  return errorListSchema
    .parse(parseInfoJson(text))
    .flatMap(({ backup }) => backup.flatMap((each) => each["error-list"] ?? []));
}
