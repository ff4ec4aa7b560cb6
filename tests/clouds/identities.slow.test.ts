// needs: postgres
// timeout: 60 minutes
/** The real pgBackRest with a pod's identity, and with S3's refusals. All servers are mocks on loopback. No Postgres runs. */
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { prepareBackup } from "@quorate/backup/backup-environment.ts";
import { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { freePort, isVersionAtLeast, postgresUser } from "@quorate/common";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import t, { type Test } from "tap";
import { ensurePgbackrest } from "../../scripts/pgbackrest.ts";
import { type Answer, answering, loopbackTls, serve } from "./storages.ts";

const { command, version } = await ensurePgbackrest();
const tls = await loopbackTls(t);
const error = (status: number, code: string, headers = {}): Answer => ({
  status,
  headers,
  body: `<?xml version="1.0"?>\n<Error><Code>${code}</Code><Message>From the mock.</Message></Error>`,
});
const empty: Answer = { body: "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>" };
let [refusal, signedBy]: [Answer | undefined, string] = [undefined, ""];
const s3 = await serve(t, tls, ({ searchParams }, { headers }) => {
  signedBy = `${/Credential=(\w+)/.exec(headers.authorization ?? "")?.[1]} ${headers["x-amz-security-token"]}`;
  return refusal ?? (searchParams.has("list-type") ? empty : error(404, "NoSuchKey"));
});
const Expiration = "2099-01-01T00:00:00Z";

/** `expected` is checked before pgBackRest runs: with any other identity, it would ask an address outside. */
function repositoryWith(
  test: Test,
  variables: Record<string, string>,
  expected: RegExp,
  keys = {},
): Pgbackrest {
  for (const name of Object.keys(process.env).filter((each) => each.startsWith("AWS_"))) {
    delete process.env[name];
  }
  Object.assign(process.env, variables);
  const at = { endpoint: "127.0.0.1", port: Number(new URL(s3).port), uriStyle: "path", caFile: tls.caFile };
  const repository = { type: "s3", bucket: "b", ...at, ...keys };
  const config = backupConfigSchema.parse({
    pgbackrest: command,
    repository,
    cipherKeyFile: tls.file("key", "k"),
  });
  const place = { stanza: "main", paths: backupPaths(tls.dir, config, "h"), owner: postgresUser("postgres") };
  prepareBackup({
    ...place,
    config: { host: "h", backup: config },
    postgres: { dataDirectory: "/none", socketDirectory: "/none", port: 1 },
  });
  if (!expected.test(readFileSync(place.paths.conf, "utf8"))) {
    throw new Error(`${test.name}: the configuration lacks ${expected}`);
  }
  return new Pgbackrest({ ...place, config, host: "h" });
}

await t.test("EKS Pod Identity", async (t) => {
  const port = await freePort();
  const agent = createServer(
    answering((_, { headers }) =>
      headers.authorization === "good"
        ? { body: JSON.stringify({ AccessKeyId: "POD", SecretAccessKey: "s", Token: "session", Expiration }) }
        : { status: 401 },
    ),
  );
  await once(agent.listen(port, "127.0.0.1"), "listening");
  t.teardown(() => agent.close().closeAllConnections());
  const withToken = (token: string) =>
    repositoryWith(
      t,
      {
        AWS_CONTAINER_CREDENTIALS_FULL_URI: `http://127.0.0.1:${port}/v1/credentials`,
        AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE: tls.file("token", token),
      },
      /s3-key-type=pod-id/,
    );
  await t.rejects(withToken("bad").info(), { code: "no_cloud_identity" });
  if (isVersionAtLeast(version, "2.58")) {
    t.same([await withToken("good").info(), signedBy], [{ kind: "absent" }, "POD session"]);
  }
});

// Before 2.59, pgBackRest would ask AWS itself.
if (isVersionAtLeast(version, "2.59")) {
  await t.test("a service account's role", async (t) => {
    const keys = `<AccessKeyId>WEB</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>session</SessionToken><Expiration>${Expiration}</Expiration>`;
    const sts = await serve(t, tls, ({ searchParams }) =>
      searchParams.get("RoleArn") === "good"
        ? {
            body: `<Response><AssumeRoleWithWebIdentityResult><Credentials>${keys}</Credentials></AssumeRoleWithWebIdentityResult></Response>`,
          }
        : error(403, "AccessDenied"),
    );
    const withRole = (AWS_ROLE_ARN: string) =>
      repositoryWith(
        t,
        { AWS_ROLE_ARN, AWS_WEB_IDENTITY_TOKEN_FILE: tls.file("token", "jwt"), AWS_ENDPOINT_URL_STS: sts },
        /s3-key-type=web-id\nrepo1-s3-sts-host=127\.0\.0\.1:/,
      );
    t.same([await withRole("good").info(), signedBy], [{ kind: "absent" }, "WEB session"]);
    await t.rejects(withRole("bad").info(), { code: "no_cloud_identity", message: /AccessDenied/ });
  });
}

await t.test("refusals have their names", async (t) => {
  const repository = repositoryWith(t, {}, /s3-key=k/, {
    keyFile: tls.file("id", "k"),
    keySecretFile: tls.file("secret", "s"),
  });
  for (const [answer, code, message] of [
    [
      error(301, "PermanentRedirect", { "x-amz-bucket-region": "eu-west-1" }),
      "wrong_region",
      /region=eu-west-1/,
    ],
    [error(403, "AccessDenied"), "repository_forbidden", /AccessDenied: From the mock/],
    [error(403, "SignatureDoesNotMatch"), "wrong_repository_key", /refuses the access key/],
  ] as const) {
    refusal = answer;
    await t.rejects(repository.info(), { code, message }, code);
  }
});
