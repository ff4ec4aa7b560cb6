/** `--backup`: a bucket, a directory that all machines share, or a file with the whole section. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import { portableBackup, type Shared, secretFiles } from "@quorate/config/machine-files.ts";
import { bad } from "../error-codes.ts";
import { backupSection, hasOwnKey, isUsual } from "./backup-section.ts";

type BackupPart = Pick<Shared, "backup" | "secrets">;

const encrypted = { cipherKeyFile: secretFiles.cipherKey };

/** With the variables of AWS's own programs. Without keys, the machine's role is used. */
function inBucket({ hostname: bucket, pathname }: URL, env: NodeJS.ProcessEnv): BackupPart {
  const {
    AWS_ACCESS_KEY_ID: s3Key,
    AWS_SECRET_ACCESS_KEY: s3KeySecret,
    AWS_CA_BUNDLE: ca,
    AWS_ENDPOINT_URL: own,
  } = env;
  const region = env["AWS_REGION"] || env["AWS_DEFAULT_REGION"] || "us-east-1";
  const endpoint = URL.parse(own || `https://s3.${region}.amazonaws.com`);
  if (endpoint?.protocol !== "https:") {
    throw bad(`AWS_ENDPOINT_URL=${own}: write it like https://s3.example.com:9000`);
  }
  if (!s3Key !== !s3KeySecret || (s3Key && env["AWS_SESSION_TOKEN"])) {
    throw bad(
      "backups need both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY of a key that doesn't expire, or neither",
    );
  }
  const repository = {
    type: "s3",
    bucket,
    path: pathname.replace(/\/$/, "") || "/quorate",
    endpoint: endpoint.hostname,
    region,
    ...(own && { uriStyle: "path", port: Number(endpoint.port || 443) }),
    ...(s3Key && { keyFile: secretFiles.s3Key, keySecretFile: secretFiles.s3KeySecret }),
    ...(ca && { caFile: secretFiles.s3Authority }),
  };
  const secrets = {
    ...(s3Key && s3KeySecret && { s3Key, s3KeySecret }),
    ...(ca && { s3Authority: readFileSync(ca, "utf8") }),
  };
  return { backup: { repository, ...encrypted }, secrets };
}

function inFile(file: string, directory: string | undefined): BackupPart {
  const section = backupSection(file, "/");
  if (isUsual(section) && directory === undefined) {
    throw bad(`--backup ${file}: it names no repository; docs/backup.md describes the section`);
  }
  const { backup, secrets } = portableBackup(
    backupConfigSchema.parse({
      ...section,
      ...(isUsual(section) && { repository: { type: "posix", path: directory } }),
      ...(hasOwnKey(section) && { cipherKeyFile: null }),
    }),
  );
  return { backup: { ...backup, ...(hasOwnKey(section) && encrypted) }, secrets };
}

/** `directory`: the repository if a file names none. */
export function backupOption(text: string, env: NodeJS.ProcessEnv, directory?: string): BackupPart {
  const url = URL.parse(text);
  if (url?.protocol === "s3:" && url.hostname !== "") {
    return inBucket(url, env);
  }
  if (text.endsWith(".json")) {
    return inFile(path.resolve(text), directory);
  }
  if (!path.isAbsolute(text)) {
    throw bad(
      `--backup ${text}: write s3://bucket/path, the absolute path of a directory that all machines share, or a .json file`,
    );
  }
  return { backup: { repository: { type: "posix", path: path.resolve(text) }, ...encrypted }, secrets: {} };
}
