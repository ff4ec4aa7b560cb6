/** A place in a cloud, by its URL and the variables of that cloud's own programs. Pure. */
import { messageOf } from "@quorate/common";
import { checkedGoogleKey, filesOfRepository, type RepositoryInput } from "@quorate/config/backup-config.ts";
import { type Secrets, secretFiles, secretNameOf } from "@quorate/config/machine-files.ts";
import { bad } from "../error-codes.ts";
import { azureAccess, gcsEndpoint, isOn, s3Endpoint, type Variables } from "./bucket-variables.ts";

export { whyNotVariables } from "./bucket-variables.ts";

export type BucketInput = {
  readonly env: Variables;
  /** The texts of files. Only the one that is needed is asked for. */
  readonly authority: (scheme: string) => string | undefined;
  readonly googleKey: () => string | undefined;
};

export type BucketPart = {
  readonly repository: Readonly<Record<string, unknown>>;
  readonly secrets: Secrets;
};

export const bucketForms = "s3://bucket/path, gs://bucket/path, azure://account/container/path";

/** Undefined: the text names no bucket. */
export function bucketUrl(text: string): URL | undefined {
  const url = URL.parse(text);
  return url !== null && ["s3:", "gs:", "azure:"].includes(url.protocol) && url.hostname !== ""
    ? url
    : undefined;
}

const pathOf = (text: string): string => text.replace(/\/$/, "") || "/quorate";

const at = ({ hostname, port }: URL) => ({ endpoint: hostname, port: Number(port || 443) });

function inS3({ hostname: bucket, pathname, searchParams }: URL, { env }: BucketInput): BucketPart {
  const { AWS_ACCESS_KEY_ID: s3Key, AWS_SECRET_ACCESS_KEY: s3KeySecret } = env;
  const region = searchParams.get("region") || env["AWS_REGION"] || env["AWS_DEFAULT_REGION"] || "us-east-1";
  if (!/^[\w.-]+$/.test(region)) {
    throw bad(`"${region}" is not a valid region: write it like eu-west-1`);
  }
  const kmsKeyId = searchParams.get("kms-key");
  const own = s3Endpoint(env)?.url;
  const fips = isOn(env, "AWS_USE_FIPS_ENDPOINT") ? "-fips" : "";
  const dualStack = isOn(env, "AWS_USE_DUALSTACK_ENDPOINT") ? ".dualstack" : "";
  if (!s3Key !== !s3KeySecret || (s3Key && env["AWS_SESSION_TOKEN"])) {
    throw bad(
      "backups need both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY of a key that doesn't expire, or neither",
    );
  }
  const repository = {
    type: "s3",
    bucket,
    path: pathOf(pathname),
    endpoint:
      own?.hostname ??
      `s3${fips}${dualStack}.${region}.amazonaws.com${region.startsWith("cn-") ? ".cn" : ""}`,
    region,
    ...(kmsKeyId && { kmsKeyId }),
    // The storage's certificate has a wildcard, which matches no dot.
    ...((own !== undefined || bucket.includes(".")) && { uriStyle: "path" }),
    ...(own && at(own)),
    ...(s3Key && { keyFile: secretFiles.s3Key, keySecretFile: secretFiles.s3KeySecret }),
  };
  return { repository, secrets: s3Key && s3KeySecret ? { s3Key, s3KeySecret } : {} };
}

function inGcs({ hostname: bucket, pathname }: URL, { env, googleKey }: BucketInput): BucketPart {
  const own = gcsEndpoint(env)?.url;
  const storageKey = googleKey();
  try {
    if (storageKey !== undefined) {
      checkedGoogleKey(storageKey);
    }
  } catch (error) {
    throw bad(`GOOGLE_APPLICATION_CREDENTIALS: ${messageOf(error)}`);
  }
  const repository = {
    type: "gcs",
    bucket,
    path: pathOf(pathname),
    ...(own && at(own)),
    ...(storageKey && { keyFile: secretFiles.storageKey }),
  };
  return { repository, secrets: storageKey ? { storageKey } : {} };
}

function inAzure({ hostname: account, pathname, href }: URL, { env }: BucketInput): BucketPart {
  const [, container = "", ...below] = pathname.split("/");
  if (container === "") {
    throw bad(`${href} names no container: write azure://account/container/path`);
  }
  const { shared, sas, endpoint } = azureAccess(env, account);
  if (shared && sas) {
    throw bad("set either AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN");
  }
  if (shared && !/^[A-Za-z\d+/]+={0,2}$/.test(shared)) {
    throw bad("AZURE_STORAGE_KEY must be the account's key, in base64, and not a connection string");
  }
  const storageKey = shared || sas?.replace(/^\?/, "");
  // The account is in the name of the host, or in the path. pgBackRest adds it in either place.
  const own = endpoint?.url;
  const isInHost = own?.hostname.startsWith(`${account}.`) === true;
  const repository = {
    type: "azure",
    account,
    container,
    path: pathOf(["", ...below].join("/")),
    ...(own && {
      ...at(own),
      ...(isInHost ? { endpoint: own.hostname.slice(account.length + 1) } : { uriStyle: "path" }),
    }),
    ...(storageKey && { keyFile: secretFiles.storageKey, keyType: shared ? "shared" : "sas" }),
  };
  return { repository, secrets: storageKey ? { storageKey } : {} };
}

/** Without keys, the identity of the pod or the machine is used. */
export function bucketOption(url: URL, input: BucketInput): BucketPart {
  const isS3 = url.protocol === "s3:";
  // It isn't quoted: it may be a signature.
  if (
    url.username !== "" ||
    url.port !== "" ||
    [...url.searchParams.keys()].some((name) => !isS3 || !["region", "kms-key"].includes(name))
  ) {
    throw bad(
      `write the place as ${bucketForms}. Only S3 takes ?region=… and &kms-key=…; keys and endpoints come from variables`,
    );
  }
  const { repository, secrets } = (isS3 ? inS3 : url.protocol === "gs:" ? inGcs : inAzure)(url, input);
  const s3Authority = input.authority(url.protocol);
  return s3Authority
    ? { repository: { ...repository, caFile: secretFiles.s3Authority }, secrets: { ...secrets, s3Authority } }
    : { repository, secrets };
}

/** The same repository, with the names that the files of a second one have. */
export function asSecond({ repository, secrets }: BucketPart): BucketPart {
  const { type } = repository as RepositoryInput;
  const files = filesOfRepository(repository as RepositoryInput).map(([field]) => ({
    field,
    from: secretNameOf("first", type, field),
    to: secretNameOf("second", type, field),
  }));
  return {
    repository: {
      ...repository,
      ...Object.fromEntries(files.map(({ field, to }) => [field, secretFiles[to]])),
    },
    secrets: Object.fromEntries(files.map(({ from, to }) => [to, secrets[from]])),
  };
}
