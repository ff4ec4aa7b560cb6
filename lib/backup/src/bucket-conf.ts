/** The lines of pgBackRest's configuration for a cloud's storage. Pure; secrets and variables come as values. */
import { hostPort, urlHost } from "@quorate/common";
import type { BackupConfig, Bucket } from "@quorate/config/backup-config.ts";

export type Lines = readonly (readonly [string, string | number])[];
export type Variables = Readonly<Record<string, string | undefined>>;

export type BucketKeys = {
  readonly s3Key: string | null;
  readonly s3KeySecret: string | null;
  /** Of GCS or Azure. */
  readonly storageKey?: string | null;
};

export type BucketAccess = {
  readonly keys: BucketKeys;
  /** A copy of `storageKey` that Postgres's owner can read. */
  readonly keyFile: string;
  readonly env: Variables;
};

/**
 * In the order of AWS's own programs. EKS sets the variables of the first for a service account with a role, and those of
 * the second for Pod Identity. pgBackRest reads them itself. Without any, it asks the machine's metadata service.
 */
function s3Identity(env: Variables): Lines {
  if (env["AWS_ROLE_ARN"] && env["AWS_WEB_IDENTITY_TOKEN_FILE"]) {
    const sts = URL.parse(env["AWS_ENDPOINT_URL_STS"] ?? "")?.host;
    return [["s3-key-type", "web-id"], ...(sts ? ([["s3-sts-host", sts]] as const) : [])];
  }
  const isPod = env["AWS_CONTAINER_CREDENTIALS_FULL_URI"] && env["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"];
  return [["s3-key-type", isPod ? "pod-id" : "auto"]];
}

function linesOfType(bucket: Bucket, { keys, keyFile, env }: BucketAccess): Lines {
  const { s3Key, s3KeySecret, storageKey = null } = keys;
  const { endpoint, port } = bucket;
  const portLines: Lines = port === undefined ? [] : [["storage-port", port]];
  switch (bucket.type) {
    case "s3":
      return [
        ["s3-bucket", bucket.bucket],
        ["s3-endpoint", urlHost(endpoint)],
        ["s3-region", bucket.region],
        ["s3-uri-style", bucket.uriStyle],
        ...(s3Key === null || s3KeySecret === null
          ? s3Identity(env)
          : ([
              ["s3-key", s3Key],
              ["s3-key-secret", s3KeySecret],
            ] as const)),
        ...(bucket.kmsKeyId === undefined ? [] : ([["s3-kms-key-id", bucket.kmsKeyId]] as const)),
        ...portLines,
      ];
    case "gcs":
      return [
        ["gcs-bucket", bucket.bucket],
        // pgBackRest has no option for this port.
        ["gcs-endpoint", port === undefined ? urlHost(endpoint) : hostPort(endpoint, port)],
        ["gcs-key-type", storageKey === null ? "auto" : "service"],
        ...(storageKey === null ? [] : ([["gcs-key", keyFile]] as const)),
      ];
    case "azure":
      return [
        ["azure-account", bucket.account],
        ["azure-container", bucket.container],
        ["azure-endpoint", urlHost(endpoint)],
        ["azure-uri-style", bucket.uriStyle],
        ["azure-key-type", storageKey === null ? "auto" : bucket.keyType],
        ...(storageKey === null ? [] : ([["azure-key", storageKey]] as const)),
        ...portLines,
      ];
    default:
      return bucket satisfies never;
  }
}

/** They can't be in the configuration, because pgBackRest takes --repo only from its command line. */
export const asOfOptions = ({ asOf }: BackupConfig): string[] =>
  asOf === undefined
    ? []
    : ["--repo=1", `--repo-target-time=${asOf.toISOString().slice(0, 19).replace("T", " ")}+00`];

export function bucketLines(bucket: Bucket, access: BucketAccess): Lines {
  const lines: Lines = [
    ["type", bucket.type],
    ["path", bucket.path],
    ...linesOfType(bucket, access),
    ...(bucket.caFile === undefined ? [] : ([["storage-ca-file", bucket.caFile]] as const)),
    ...(bucket.verifyTls ? [] : ([["storage-verify-tls", "n"]] as const)),
  ];
  return lines.map(([name, value]) => [`repo1-${name}`, value]);
}
