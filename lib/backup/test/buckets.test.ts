/** pgBackRest's configuration for each cloud, and what the clouds' answers mean. Nothing is connected to. */
import { backupConfigSchema, type RepositoryInput } from "@quorate/config/backup-config.ts";
import { testBackupConfig, testReport } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { explainFailure } from "../src/backup-failures.ts";
import { backupPicture, formatBackupPicture, reportOf, servingChoice } from "../src/backup-report.ts";
import { backupPaths, pgbackrestConf } from "../src/pgbackrest-conf.ts";

function linesOf(repository: RepositoryInput, storageKey: string | null, env = {}): string {
  const config = testBackupConfig({ repository });
  const text = pgbackrestConf({
    config,
    stanza: "main",
    paths: backupPaths("/n", config, "h", "second"),
    postgres: { dataDirectory: "/n/data", socketDirectory: "/n/run", port: 1 },
    secrets: { cipherKey: null, s3Key: null, s3KeySecret: null, storageKey },
    host: "h",
    env,
  });
  return [...text.matchAll(/^repo1-((?:s3|gcs|azure|storage)-.*)$/gm)].map(([, line]) => line).join(" ");
}

test("S3 without keys takes the identity that the variables name", async (t) => {
  const keyType = (env: object) =>
    linesOf({ type: "s3", bucket: "b", endpoint: "e" }, null, env).split("s3-key-type=")[1];
  const web = { AWS_ROLE_ARN: "arn", AWS_WEB_IDENTITY_TOKEN_FILE: "/t" };
  const pod = { AWS_CONTAINER_CREDENTIALS_FULL_URI: "u", AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE: "/t" };
  t.same([{}, { AWS_ROLE_ARN: "arn" }, web, pod, { ...web, ...pod }].map(keyType), [
    "auto",
    "auto",
    "web-id",
    "pod-id",
    "web-id",
  ]);
  t.equal(
    keyType({ ...web, AWS_ENDPOINT_URL_STS: "https://sts.example.com:8443/" }),
    "web-id s3-sts-host=sts.example.com:8443",
  );
});

test("GCS and Azure", async (t) => {
  t.equal(
    linesOf({ type: "gcs", bucket: "b" }, null),
    "gcs-bucket=b gcs-endpoint=storage.googleapis.com gcs-key-type=auto",
  );
  t.equal(
    linesOf({ type: "gcs", bucket: "b", endpoint: "::1", port: 9000, caFile: "/ca" }, "{}"),
    "gcs-bucket=b gcs-endpoint=[::1]:9000 gcs-key-type=service gcs-key=/n/backup/second/storage.key storage-ca-file=/ca",
  );
  const azure = { type: "azure", account: "a", container: "c" } as const;
  t.equal(
    linesOf(azure, null),
    "azure-account=a azure-container=c azure-endpoint=blob.core.windows.net azure-uri-style=host azure-key-type=auto",
  );
  t.match(
    linesOf({ ...azure, keyType: "sas", port: 10_000 }, "sig=x"),
    /azure-key-type=sas azure-key=sig=x storage-port=10000$/,
  );
  const twice = { ...testBackupConfig({ repository: azure }), second: { repository: azure } };
  t.match(backupConfigSchema.safeParse(twice).error?.message, /same place/);
});

/** As pgBackRest's httpRequestError prints it. */
const answer = (
  status: string,
  headers: string,
  body: string,
  path = "/quorate/archive/main/archive.info",
): string =>
  `ERROR: [039]: HTTP request failed with ${status}:\n*** Path/Query ***:\nGET ${path}?sv=1&sig=SECRET\n` +
  `*** Request Headers ***:\nauthorization: <redacted>\nhost: b.example.com\n*** Response Headers ***:\n${headers}\n*** Response Content ***:\n${body}`;
const xml = (code: string, more = ""): string =>
  `<?xml version="1.0"?>\n<Error><Code>${code}</Code><Message>Said; so.</Message>${more}</Error>`;

test("what a storage's answer means", async (t) => {
  const region = "x-amz-bucket-region: eu-west-1";
  for (const [output, code, message] of [
    [
      answer("301 (Moved Permanently)", region, xml("PermanentRedirect")),
      "wrong_region",
      /in the region eu-west-1: 301/,
    ],
    [
      answer("400 (Bad Request)", "", xml("AuthorizationHeaderMalformed", "<Region>eu-north-1</Region>")),
      "wrong_region",
      /eu-north-1/,
    ],
    [
      answer("403 (Forbidden)", region, xml("AccessDenied")),
      "repository_forbidden",
      /lacks a right.*GET \/quorate.*AccessDenied: Said, so/,
    ],
    [answer("403 (Forbidden)", "", ""), "repository_forbidden", /403/],
    [
      answer(
        "403 (Forbidden)",
        "",
        '{"error": {"code": 403, "message": "x lacks storage.objects.get", "errors": [{"reason": "forbidden"}]}}',
      ),
      "repository_forbidden",
      /storage\.objects\.get/,
    ],
    [
      answer("403", "x-ms-error-code: AuthorizationPermissionMismatch", ""),
      "repository_forbidden",
      /PermissionMismatch/,
    ],
    [
      answer("403", "x-ms-error-code: AuthenticationFailed", ""),
      "wrong_repository_key",
      /refuses the access key/,
    ],
    [answer("403 (Forbidden)", "", xml("InvalidAccessKeyId")), "wrong_repository_key", /InvalidAccessKeyId/],
    [
      "ERROR: [039]: unable to get authentication token: [invalid_grant] no such account",
      "wrong_repository_key",
      /invalid_grant/,
    ],
    [answer("403 (Forbidden)", "", xml("RequestTimeTooSkewed")), "repository_unreachable", /time/],
    [answer("404 (Not Found)", "", xml("NoSuchBucket")), "repository_unreachable", /doesn't exist/],
    [answer("400 (Bad Request)", "", xml("EntityTooLarge")), "repository_full", /full/],
    [
      answer("403 (Forbidden)", "", xml("AccessDenied"), "/?Action=AssumeRoleWithWebIdentity&"),
      "no_cloud_identity",
      /AccessDenied/,
    ],
    ["ERROR: [049]: timeout connecting to '169.254.169.254:80'", "no_cloud_identity", /no identity/],
    ["ERROR: [032]: 'pod-id' is not allowed for 'repo1-s3-key-type' option", "no_cloud_identity", /pod-id/],
    ["ERROR: [049]: unable to connect to 'b.example.com:443'", "repository_unreachable", /can't be reached/],
  ] as const) {
    const failure = explainFailure(39, output);
    t.match(failure, { code, message }, `${code} ${message}`);
    t.ok(code === "repository_full" || !failure.message.includes("SECRET"));
  }
});

test("only a repository that was read is shown as empty", async (t) => {
  const shown = (report: ReturnType<typeof testReport>): string | undefined => {
    const picture = backupPicture([{ node: "n1", report }]);
    return picture === null ? undefined : formatBackupPicture(picture, 0)[0];
  };
  const empty = { seenAt: "2026-01-01T00:00:00.000Z", count: 0, oldest: null, newest: null };
  t.equal(shown(testReport({ repository: empty })), "backup: none yet");
  t.match(shown(testReport({ repository: null })), /^backup: unknown/);
});

test("a host that doesn't answer isn't blamed on the rights of a directory", async (t) => {
  const refused = explainFailure(49, "ERROR: [049]: unable to connect to 's3:443': [111] Connection refused");
  t.match(refused, { code: "repository_unreachable", todo: /^check the repository's endpoint or host/ });
  const closed = explainFailure(55, "ERROR: [055]: unable to open path '/b': Permission denied");
  t.match(closed, { code: "repository_unreachable", todo: /Postgres's user may write there/ });
});

test("each repository is shown on its own, and neither hides the other", async (t) => {
  const backup = {
    label: "L2",
    type: "full",
    stoppedAt: "2026-01-01T00:00:00.000Z",
    databaseBytes: 1,
    repositoryBytes: 1,
  } as const;
  const second = testReport({
    repository: { seenAt: backup.stoppedAt, count: 1, oldest: backup, newest: backup },
  });
  const alarm = { code: "repository_unreachable", message: "m", todo: "t", since: backup.stoppedAt };
  const report = testReport({ alarms: [alarm], second });
  const picture = backupPicture([{ node: "n1", report }]);
  t.match(picture, { count: 0, restorable: null, second: { count: 1, alarms: [] }, alarms: [alarm] });
  t.match(
    picture && formatBackupPicture(picture, 0).join("\n"),
    /^backup: unknown until a node has read the repository\nsecond repository, backup: full L2.*\nALARM/s,
  );
  t.equal(servingChoice(report), "second");
  const reverse = testReport({
    alarms: [{ ...alarm, repository: "second" }],
    second: testReport({ alarms: [alarm] }),
  });
  t.same([servingChoice(reverse), reportOf("first", reverse)?.alarms], ["first", []]);
});
