/** The `backup` section of sidecar.json (docs/backup.md): where backups go, when they are made, how long they are kept. */
import { Cron } from "croner";
import { z } from "zod";

const pathSchema = z.string().min(1);
const nameSchema = z.string().regex(/^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/, "must be a short name");
const portSchema = z.number().int().min(1).max(65535);

export const cronSchema = z.string().refine((text) => {
  try {
    // Five fields: seconds would only invite backups that never end.
    new Cron(text, { paused: true, utcOffset: 0 }).stop();
    return text.trim().split(/\s+/).length === 5;
  } catch {
    return false;
  }
}, "must be a cron expression of five fields, like 0 1 * * 0 (UTC)");

/** Tells whether a valid expression names only days that don't exist, such as 31 February. */
export const neverRuns = (cron: string): boolean =>
  new Cron(cron, { paused: true, utcOffset: 0 }).nextRun() === null;

/** Certificates for pgBackRest's own TLS between nodes. */
const tlsSchema = z.strictObject({
  certFile: pathSchema,
  keyFile: pathSchema,
  caFile: pathSchema,
});

const posixSchema = z.strictObject({
  type: z.literal("posix"),
  /** A directory that every node reaches: on one machine, or a shared file system. */
  path: pathSchema,
  /** Only the node with this `host` has the directory; the others reach it through pgBackRest's TLS (`tls`). */
  host: z.string().min(1).optional(),
  /** Of that node's pgBackRest server, if it isn't `tls.port`. */
  port: portSchema.optional(),
});

const bucketFields = {
  path: z.string().startsWith("/").default("/quorate"),
  /** Port, if it isn't 443. */
  port: portSchema.optional(),
  /** Certificates of a private authority. */
  caFile: pathSchema.optional(),
  verifyTls: z.boolean().default(true),
};

const s3Schema = z.strictObject({
  type: z.literal("s3"),
  path: bucketFields.path,
  bucket: z.string().min(1),
  endpoint: z.string().min(1),
  region: z.string().min(1).default("us-east-1"),
  uriStyle: z.enum(["host", "path"]).default("host"),
  /** Files with one line each; without them the identity of the pod or the machine is used. */
  keyFile: pathSchema.optional(),
  keySecretFile: pathSchema.optional(),
  /** The id, alias or ARN of the KMS key that each write asks the bucket to encrypt with. */
  kmsKeyId: z.string().min(1).optional(),
  port: bucketFields.port,
  caFile: bucketFields.caFile,
  verifyTls: bucketFields.verifyTls,
});

const gcsSchema = z.strictObject({
  type: z.literal("gcs"),
  bucket: z.string().min(1),
  endpoint: z.string().min(1).default("storage.googleapis.com"),
  /** The JSON key of a service account; without it the identity of the pod or the machine is used. */
  keyFile: pathSchema.optional(),
  ...bucketFields,
});

const azureSchema = z.strictObject({
  type: z.literal("azure"),
  account: z.string().min(1),
  container: z.string().min(1),
  endpoint: z.string().min(1).default("blob.core.windows.net"),
  uriStyle: z.enum(["host", "path"]).default("host"),
  /** One line; without it the machine's managed identity is used. */
  keyFile: pathSchema.optional(),
  /** The account's key, or a shared access signature. */
  keyType: z.enum(["shared", "sas"]).default("shared"),
  ...bucketFields,
});

const repositorySchema = z
  .discriminatedUnion("type", [posixSchema, s3Schema, gcsSchema, azureSchema])
  // pgBackRest's configuration has a line for each value.
  .refine(
    (repository) => !Object.values(repository).some((value) => /\p{Cc}/u.test(String(value))),
    "has a control character in it",
  );

const retentionSchema = z.strictObject({
  /**
   * Full backups that are kept, with all that depends on them and the WAL since the oldest. Unless it is 1, those that
   * the last seven days need are kept, too.
   */
  full: z.number().int().min(1).max(9_999_999).default(2),
  /** Keep full backups for so many days instead (at least one older than that remains). */
  days: z.number().int().min(1).max(9_999_999).optional(),
  diff: z.number().int().min(1).max(9_999_999).optional(),
});

/** Without `archive.limitBytes`, this much WAL may wait for a repository however full the disk is. */
export const leastLimitBytes: number = 4 * 1024 ** 3;

const sectionSchema = z.strictObject({
  /** The program. */
  pgbackrest: pathSchema,
  /** Name of this cluster's part of the repository; by default the cluster's name. */
  stanza: nameSchema.optional(),
  repository: repositorySchema,
  /** Another repository, with the same key and schedule, and by default the same retention. */
  second: z.strictObject({ repository: repositorySchema, retention: retentionSchema.optional() }).nullish(),
  /** The key that encrypts the repository, one line; null: not encrypted. */
  cipherKeyFile: pathSchema.nullable(),
  /** When backups are made, in UTC; null: never. */
  schedule: z
    .strictObject({
      full: cronSchema.default("0 1 * * 0"),
      diff: cronSchema.nullable().default("0 1 * * 1-6"),
      incr: cronSchema.nullable().default(null),
    })
    .prefault({}),
  retention: retentionSchema.prefault({}),
  archive: z
    .strictObject({
      /**
       * A segment that isn't full is archived after this time. A lost cluster loses at most this much of the archive.
       */
      timeoutSeconds: z.number().int().min(1).max(86_400).default(60),
      /** Warn from here on. */
      alarmBytes: z
        .number()
        .int()
        .min(1)
        .default(512 * 1024 ** 2),
      /** From here on WAL is dropped. Default: beyond `leastLimitBytes`, and only if the leader's disk is nearly full. */
      limitBytes: z
        .number()
        .int()
        .min(64 * 1024 ** 2)
        .optional(),
      /** Push several segments at once, in the background. Default: always to a bucket, otherwise when several wait. */
      async: z.boolean().optional(),
    })
    .prefault({}),
  /** Restore into a temporary directory and look for damage. */
  restoreTest: cronSchema.nullable().default("0 3 * * 6"),
  /** Where it restores; by default on the node's own disk. */
  restoreTestDirectory: pathSchema.optional(),
  /** Check the sums of what is new in the repository, and every 30 days of everything. */
  verify: cronSchema.nullable().default("0 4 * * *"),
  /** If the node whose turn it is hasn't begun after this time, the next one takes over. */
  takeoverSeconds: z.number().int().min(1).max(86_400).default(300),
  /** Of each backup, restore, verification and backlog of WAL. Default: by the cores and the memory of the machine. */
  processes: z.number().int().min(1).max(64).optional(),
  /** Where pgBackRest's server listens on this node, so that other nodes can reach its data. */
  tls: tlsSchema
    .extend({
      port: portSchema,
      /** Common names of the certificates that may connect. */
      clients: z.array(z.string().min(1)).min(1),
    })
    .optional(),
});

export const backupConfigSchema = sectionSchema
  .refine(
    ({ repository, tls }) =>
      repository.type !== "posix" || repository.host === undefined || tls !== undefined,
    {
      path: ["tls"],
      message: 'a repository on another node is reached over TLS: see "quorate certs init" (docs/backup.md)',
    },
  )
  .refine(({ second }) => second?.repository.type !== "posix" || second.repository.host === undefined, {
    path: ["second"],
    message: "all nodes must reach the second repository: leave out host",
  })
  .refine(
    ({ repository, second }) => !second || String(placeOf(repository)) !== String(placeOf(second.repository)),
    {
      path: ["second"],
      message: "both repositories are in the same place: choose another one, or remove the second one first",
    },
  );

export type BackupConfig = z.infer<typeof backupConfigSchema> & {
  /** A restore reads a versioned bucket as it was then. No node's file can set it, because a node must see the present. */
  readonly asOf?: Date;
};
export type BackupConfigInput = z.input<typeof backupConfigSchema>;
export type Repository = z.infer<typeof repositorySchema>;
export type Bucket = Exclude<Repository, { type: "posix" }>;
export type RepositoryInput = z.input<typeof repositorySchema>;
export type BackupType = "full" | "diff" | "incr";

export const repositoryChoices = ["first", "second"] as const;
export type RepositoryChoice = (typeof repositoryChoices)[number];

/** The same for two that lead to the same files, whatever their keys. */
export function placeOf(repository: RepositoryInput): (string | undefined)[] {
  const { type } = repository;
  if (repository.type === "posix") {
    return [type, repository.host, repository.path];
  }
  const { path, endpoint } = {
    ...repository,
    ...(repositorySchema.safeParse(repository).data as Bucket | undefined),
  };
  const bucket =
    repository.type === "azure" ? [repository.account, repository.container] : [repository.bucket];
  return [type, endpoint, ...bucket, path];
}

/** The second repository's settings, as if it were the only one. Undefined: there is none. */
export function secondOf({ second, ...config }: BackupConfig): BackupConfig | undefined {
  return second
    ? { ...config, repository: second.repository, retention: second.retention ?? config.retention }
    : undefined;
}

export type FileField = "keyFile" | "keySecretFile" | "caFile";

/** The keys and certificates that a repository names. */
export function filesOfRepository(repository: RepositoryInput | undefined): [FileField, string][] {
  const named = (repository ?? {}) as { readonly [field in FileField]?: unknown };
  return (["keyFile", "keySecretFile", "caFile"] as const).flatMap((field): [FileField, string][] => {
    const file = named[field];
    return typeof file === "string" ? [[field, file]] : [];
  });
}

export function withFiles(
  repository: Repository,
  name: (file: string, field: FileField) => string,
): Repository {
  const files = filesOfRepository(repository).map(([field, file]) => [field, name(file, field)]);
  return { ...repository, ...Object.fromEntries(files) };
}

/** Whether the repository is out of this node's own reach: pgBackRest makes backups only where it is. */
export function remoteRepository(
  { repository, tls }: BackupConfig,
  ownHost: string,
): { readonly host: string; readonly port: number } | null {
  if (repository.type !== "posix" || repository.host === undefined || repository.host === ownHost) {
    return null;
  }
  return { host: repository.host, port: repository.port ?? tls?.port ?? defaultTlsPort };
}

/** pgBackRest's own. */
export const defaultTlsPort = 8432;

/** All paths absolute. */
export function absoluteBackupConfig(config: BackupConfig, at: (path: string) => string): BackupConfig {
  const { repository, second, cipherKeyFile, tls } = config;
  const absolute = (each: Repository): Repository =>
    each.type === "posix" ? { ...each, path: at(each.path) } : withFiles(each, (file) => at(file));
  return {
    ...config,
    pgbackrest: at(config.pgbackrest),
    ...(config.restoreTestDirectory !== undefined && {
      restoreTestDirectory: at(config.restoreTestDirectory),
    }),
    repository: absolute(repository),
    ...(second && { second: { ...second, repository: absolute(second.repository) } }),
    cipherKeyFile: cipherKeyFile === null ? null : at(cipherKeyFile),
    ...(tls === undefined
      ? {}
      : { tls: { ...tls, certFile: at(tls.certFile), keyFile: at(tls.keyFile), caFile: at(tls.caFile) } }),
  };
}

const googleKeySchema = z.object({
  client_email: z.string(),
  private_key: z.string(),
  token_uri: z.string(),
});

/** pgBackRest knows no other kind of Google's credentials. The error never quotes the text. */
export function checkedGoogleKey(text: string): string {
  try {
    googleKeySchema.parse(JSON.parse(text));
    return text;
  } catch {
    throw new Error(
      "it must be the JSON key of a service account. Without a key, the identity of the pod or the machine is used",
    );
  }
}
