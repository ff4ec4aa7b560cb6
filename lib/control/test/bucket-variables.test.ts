import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { explainFailure } from "@quorate/backup/backup-failures.ts";
import { BackupError } from "@quorate/backup/pgbackrest.ts";
import t from "tap";
import { readChange } from "../src/backups/backup-change.ts";
import { backupOption, secondOption } from "../src/backups/backup-option.ts";
import { whyRefused } from "../src/providers/machines/init.ts";
import { linesTo, reportingTo } from "../src/report.ts";

const repositoryOf = (place: string, env = {}) => backupOption(place, env).backup?.["repository"];
const key = { AWS_ACCESS_KEY_ID: "k", AWS_SECRET_ACCESS_KEY: "s" };

t.test("endpoints are those that the cloud's own programs would use", async (t) => {
  const both = { AWS_ENDPOINT_URL: "https://all.test", AWS_ENDPOINT_URL_S3: "https://s3.test:9000" };
  t.match(repositoryOf("s3://b", both), { endpoint: "s3.test", port: 9000 });
  t.match(repositoryOf("s3://b", { ...both, AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: "true" }), {
    endpoint: "s3.us-east-1.amazonaws.com",
  });
  t.match(repositoryOf("s3://b", { AWS_USE_FIPS_ENDPOINT: "true", AWS_USE_DUALSTACK_ENDPOINT: "TRUE" }), {
    endpoint: "s3-fips.dualstack.us-east-1.amazonaws.com",
  });
  t.match(repositoryOf("gs://b", { CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE: "https://g.test/storage/v1/" }), {
    endpoint: "g.test",
  });
  t.match(repositoryOf("s3://b", { AWS_ENDPOINT_URL: "https://h.test/b" }), { endpoint: "h.test" });
  for (const [place, name] of [
    ["s3://b", "AWS_ENDPOINT_URL"],
    ["s3://b", "AWS_ENDPOINT_URL_S3"],
    ["gs://b", "STORAGE_EMULATOR_HOST"],
    ["azure://a/c", "AZURE_STORAGE_SERVICE_ENDPOINT"],
  ] as const) {
    t.throws(() => repositoryOf(place, { [name]: "https://h.test/v1/s3" }), {
      message: `${name} has the path /v1/s3`,
    });
  }
});

t.test("credentials that the nodes can't use are refused by name", async (t) => {
  for (const [place, name] of [
    ["s3://b", "AWS_PROFILE"],
    ["s3://b", "AWS_SHARED_CREDENTIALS_FILE"],
    ["gs://b", "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE"],
    ["azure://a/c", "AZURE_CLIENT_SECRET"],
  ] as const) {
    t.throws(() => repositoryOf(place, { [name]: "x" }), { message: `${name} is set, but` });
  }
  t.match(backupOption("s3://b", { ...key, AWS_PROFILE: "x" }).secrets, { s3Key: "k" }, "a key comes first");
  t.match(repositoryOf("gs://b", { AWS_PROFILE: "x" }), { type: "gcs" }, "another cloud's don't matter");
});

t.test("Azure's connection string", async (t) => {
  const given = (text: string) => backupOption("azure://a/c/p", { AZURE_STORAGE_CONNECTION_STRING: text });
  t.strictSame(
    given("DefaultEndpointsProtocol=https;AccountName=a;AccountKey=a2V5dw==;EndpointSuffix=core.windows.net"),
    backupOption("azure://a/c/p", { AZURE_STORAGE_KEY: "a2V5dw==" }),
  );
  t.match(given("AccountName=a;AccountKey=a2V5;EndpointSuffix=core.cloud.test").backup, {
    repository: { endpoint: /^blob\.core\.cloud\.test$/ },
  });
  t.match(given("BlobEndpoint=https://h.test:1/a;SharedAccessSignature=sv=1&sig=x%3D"), {
    backup: { repository: { endpoint: "h.test", uriStyle: "path", keyType: "sas" } },
    secrets: { storageKey: "sv=1&sig=x%3D" },
  });
  t.throws(() => given("AccountName=b;AccountKey=a2V5"), /CONNECTION_STRING is for another account/);
  t.throws(() => given("UseDevelopmentStorage=true"), /CONNECTION_STRING has neither/);
});

t.test("a place leads to the same path as in 0.2, with a warning if that isn't what was typed", async (t) => {
  for (const start of ["s3://b", "gs://b", "azure://a/c"]) {
    for (const [typed, stored] of [
      ["/my backups/größe", "/my%20backups/gr%C3%B6%C3%9Fe"],
      ["/my%20backups", "/my%20backups"],
      ["/a/../b", "/b"],
      ["/a#b", "/a"],
      ["/plain", "/plain"],
    ] as const) {
      const said: string[] = [];
      const hear = (line: string): void => void said.push(line);
      reportingTo(linesTo({ log: hear, error: hear }), () => {
        t.hasStrict(repositoryOf(start + typed), { path: stored }, start + typed);
        repositoryOf(start + typed);
      });
      t.same(
        said.map((line) => line.includes(start + stored)),
        typed === stored ? [] : [true],
      );
    }
  }
  t.hasStrict(repositoryOf("s3://b/p/?region=eu-west-1"), { path: "/p", region: "eu-west-1" });
  const kmsKeyId = "arn:aws:kms:eu-west-1:123456789012:alias/backups";
  t.hasStrict(repositoryOf(`s3://b/p?region=eu-west-1&kms-key=${kmsKeyId}`), { kmsKeyId });
});

t.test("a file's name may end with .JSON", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  const file = path.join(dir, "SECTION.JSON");
  writeFileSync(file, '{"retention": {"full": 5}}');
  t.same(readChange(file, {}).settings, { retention: { full: 5 } });
  t.throws(() => secondOption(file, {}), /leave out --second/);
});

t.test("a bucket that a new cluster can't use is refused with advice for its first command", async (t) => {
  t.throws(() => repositoryOf("s3://b", { AWS_ENDPOINT_URL: "http://h.test" }), /backups need HTTPS/);
  const why = (output: string): string =>
    whyRefused(new BackupError(explainFailure(99, output), "reading the repository"), "main", "s3");
  const untrusted = why("[CryptoError] unable to verify certificate presented by 'h.test:443': [20]");
  t.match(untrusted, /h\.test.*AWS_CA_BUNDLE$/);
  t.notMatch(untrusted, /caFile|backup\.tls/);
  t.equal(
    why(
      "[FormatError] unable to load info file:\nFormatError: key/value found outside of section at line 1: x",
    ),
    "another cluster named main has its backups in this place: choose another place or --cluster",
  );
  t.notMatch(why("HTTP request failed with 403 (Forbidden): InvalidAccessKeyId"), /another cluster/);
});
