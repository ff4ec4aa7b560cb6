/** What a cloud's storage has answered, and what that means. pgBackRest prints the whole request and response. Pure. */
import type { BackupErrorCode } from "./error-codes.ts";

type Failure = { readonly code: BackupErrorCode; readonly message: string; readonly todo: string };

type Answer = {
  readonly status: number;
  /** The storage's own code. The answer to HEAD has no body, so it may have none. */
  readonly code: string;
  /** For people. It has neither the query nor a header, which may hold secrets. */
  readonly words: string;
  readonly region: string | undefined;
};

const refusedKeys =
  /^(SignatureDoesNotMatch|InvalidAccessKeyId|InvalidToken|ExpiredToken|AuthenticationFailed|InvalidAuthenticationInfo)$/;
/** Of the services that give a pod or a machine its credentials. */
const identityRequests =
  /AssumeRoleWithWebIdentity|\/v1\/credentials|\/latest\/meta-data\/|\/computeMetadata\/|\/metadata\/identity\//;
const identityWords =
  /169\.254\.169\.254|169\.254\.170\.23|fd00:ec2::23|metadata\.google\.internal|(?:to|for) 'sts\.|role to retrieve temporary credentials|unable to retrieve temporary credentials|is not allowed for 'repo1-\w+-key-type'|key-type' is '[a-z-]+' but/;

function answerIn(output: string): Answer | undefined {
  const found = /HTTP request failed with (\d{3})( \([^)\n]{0,60}\))?/.exec(output);
  if (found === null) {
    return undefined;
  }
  const rest = output.slice(found.index, found.index + 20_000);
  const first = (...patterns: RegExp[]): string | undefined =>
    patterns.map((pattern) => pattern.exec(rest)?.[1]).find((each) => each !== undefined);
  const code =
    first(/<Code>(\w{1,80})</, /x-ms-error-code: (\w{1,80})/, /"(?:reason|code)": ?"(\w{1,80})"/) ?? "";
  const said = first(/<Message>([^<\n]{1,400})/, /"message": ?"([^"\n]{1,400})/);
  const request = first(/\b((?:GET|PUT|POST|HEAD|DELETE) \/[^\s?]{0,200})/);
  const words = [`${found[1]}${found[2] ?? ""}${request === undefined ? "" : ` for ${request}`}`, code, said];
  return {
    status: Number(found[1]),
    code,
    words: words
      .filter(Boolean)
      .join(": ")
      .replaceAll(";", ",")
      .replace(/[^ -~]+/g, "?"),
    region: first(/x-amz-bucket-region: ([a-z\d-]{1,40})/, /<Region>([a-z\d-]{1,40})</),
  };
}

const noIdentity = (detail: string): Failure => ({
  code: "no_cloud_identity",
  message: `the repository has no key, and this pod or machine gets no identity from its cloud: ${detail}`,
  todo: "give the pods a service account with a role, or the machine a role, or give the repository a key; EKS Pod Identity and Azure's managed identity need pgBackRest 2.58",
});

const refusedKey = (detail: string): Failure => ({
  code: "wrong_repository_key",
  message: `the storage refuses the access key: ${detail}`,
  todo: "put a valid key into the repository's keyFile and keySecretFile, or give it the way that you gave the place",
});

/** Undefined: it isn't about a cloud. `detail`: pgBackRest's own words. */
export function storageFailure(output: string, detail: string): Failure | undefined {
  const answer = answerIn(output);
  if (answer === undefined) {
    if (output.includes("unable to get authentication token")) {
      return refusedKey(detail);
    }
    return identityWords.test(output) ? noIdentity(detail) : undefined;
  }
  const { status, code, words, region } = answer;
  if (identityRequests.test(output)) {
    return noIdentity(words);
  }
  if (
    status === 301 ||
    status === 307 ||
    code === "IllegalLocationConstraintException" ||
    (status === 400 && region !== undefined && /^(AuthorizationHeaderMalformed)?$/.test(code))
  ) {
    return {
      code: "wrong_region",
      message: `the bucket is in ${region === undefined ? "another region" : `the region ${region}`}: ${words}`,
      todo: `name its region, like s3://BUCKET/PATH?region=${region ?? "REGION"}, or set the repository's region and endpoint`,
    };
  }
  if (status === 401 || refusedKeys.test(code)) {
    return refusedKey(words);
  }
  if (/^(EntityTooLarge|QuotaExceeded|XMinioStorageFull)$/i.test(code)) {
    return undefined;
  }
  if (code === "RequestTimeTooSkewed") {
    return {
      code: "repository_unreachable",
      message: `the storage refuses this machine's time: ${words}`,
      todo: "set its clock",
    };
  }
  if (status === 403) {
    return {
      code: "repository_forbidden",
      message: `the key or identity lacks a right in the storage: ${words}`,
      todo: "let it list the bucket, and read, write and delete below the repository's path (docs/backup.md names the rights). If the policy of an S3 bucket demands a KMS key, add ?kms-key=ID to the place",
    };
  }
  const isMissing = status === 404 && /^(NoSuchBucket|ContainerNotFound|notFound)$/.test(code);
  return {
    code: "repository_unreachable",
    message: `${isMissing ? "the bucket or container doesn't exist" : "the storage has answered with an error"}: ${words}`,
    todo: isMissing
      ? // Frozen text: the last clause is removed where it is quoted (docs/internals/formats.md#errors-in-code).
        "check its name, or make it; Quorate keeps trying"
      : // Frozen text: the last clause is removed where it is quoted (docs/internals/formats.md#errors-in-code).
        "check the storage and its endpoint; Quorate keeps trying",
  };
}
