/** `--backup`: a bucket, a directory that all machines share, or a file with the whole section. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { messageOf, readJsonFile } from "@quorate/common";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import { portableBackup, type Secrets, type Shared, secretFiles } from "@quorate/config/machine-files.ts";
import { bad } from "../error-codes.ts";
import { warn } from "../report.ts";
import { backupSection, hasOwnKey, isUsual } from "./backup-section.ts";
import { asSecond, type BucketPart, bucketForms, bucketOption, bucketUrl } from "./bucket-option.ts";
import { whyNotVariables } from "./bucket-variables.ts";

type BackupPart = Pick<Shared, "backup" | "secrets">;

const encrypted = { cipherKeyFile: secretFiles.cipherKey };

/** Whether the option names a file with the whole section, and not a place. */
export const isSectionFile = (text: string): boolean =>
  bucketUrl(text) === undefined && /\.json$/i.test(text);

/** One command may read its place several times. */
const placesWarnedOf = new Set<string>();

/**
 * A place is read as a URL, so a space becomes %20, and the names of the objects contain that. This can't change,
 * because the same place must lead to the same backups in every release.
 */
function warnOfOtherPath(text: string, { protocol, host, pathname }: URL): void {
  const typed = /^[^/]*\/\/[^/?]*([^?]*)/.exec(text.trim())?.[1] ?? "";
  if (typed !== pathname && !placesWarnedOf.has(text)) {
    placesWarnedOf.add(text);
    warn(
      `The place is read as a URL, so the backups are in ${protocol}//${host}${pathname}, spelled exactly like that. To use the path as you typed it, put it into "repository.path" in a .json file.`,
    );
  }
}

function inBucket(url: URL, env: NodeJS.ProcessEnv): BackupPart {
  const why = whyNotVariables(url, env);
  if (why !== undefined) {
    throw bad(why);
  }
  const textOf = (variable: string): string | undefined => {
    const file = env[variable];
    try {
      return file ? readFileSync(file, "utf8") : undefined;
    } catch (error) {
      throw bad(`${variable}: ${messageOf(error)}`);
    }
  };
  const { repository, secrets } = bucketOption(url, {
    env,
    authority: (scheme) =>
      textOf("STORAGE_CA_BUNDLE") ?? (scheme === "s3:" ? textOf("AWS_CA_BUNDLE") : undefined),
    googleKey: () => textOf("GOOGLE_APPLICATION_CREDENTIALS"),
  });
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
  const url = bucketUrl(text);
  if (url !== undefined) {
    const part = inBucket(url, env);
    warnOfOtherPath(text, url);
    return part;
  }
  if (isSectionFile(text)) {
    return inFile(path.resolve(text), directory);
  }
  if (!path.isAbsolute(text)) {
    throw bad(
      `--backup ${text}: write ${bucketForms}, the absolute path of a directory that all machines share, or a .json file`,
    );
  }
  return { backup: { repository: { type: "posix", path: path.resolve(text) }, ...encrypted }, secrets: {} };
}

/** For a restored cluster. A default in place of a field that the file doesn't name would hide the inherited value. */
export function backupOptionOfCopy(text: string, env: NodeJS.ProcessEnv): BackupPart {
  const { backup = {}, secrets } = backupOption(text, env);
  const named = isSectionFile(text) ? Object.keys(readJsonFile<object>(text)) : [];
  const fields = ["repository", "cipherKeyFile", ...named].filter(
    (name) => name in backup || name === "second",
  );
  return {
    backup: Object.fromEntries(fields.map((name) => [name, name in backup ? backup[name] : null])),
    secrets,
  };
}

/** `--second`: a bucket, a directory, or "none". Null: none. */
export function secondOption(
  text: string,
  env: NodeJS.ProcessEnv,
): { second: object | null; secrets: Secrets } {
  if (text === "none") {
    return { second: null, secrets: {} };
  }
  if (isSectionFile(text)) {
    throw bad(`${text}: a file names the second repository in its field "second": leave out --second`);
  }
  const first = backupOption(text, env);
  const { repository, secrets } = asSecond({
    ...first,
    repository: first.backup?.["repository"] as BucketPart["repository"],
  });
  return { second: { repository }, secrets };
}
