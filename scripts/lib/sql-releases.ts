/** The released versions of the extensions' SQL, and how the next one begins (sql/README.md). */
import { createHash } from "node:crypto";
import { existsSync, globSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";

/** By version and then by path below sql/: the SHA-256 of each script. A directory stands for its joined topic files. */
type Released = Readonly<Record<string, Readonly<Record<string, string>>>>;

const versionLine = /^default_version = '(.*)'$/m;

const read = (...parts: string[]): string => readFileSync(path.join(...parts), "utf8");
const controlFiles = (root: string): string[] => globSync(path.join(root, "extension/*.control")).sort();
const readReleased = (root: string): Released => JSON.parse(read(root, "sql/released.json"));

export const extensionNames = (root: string): string[] =>
  controlFiles(root).map((control) => path.basename(control, ".control"));

export const releasedSqlVersions = (root: string): string[] => Object.keys(readReleased(root));

/** The version that the build installs. All control files must agree on it. */
export function currentSqlVersion(root: string): string {
  const [version, ...others] = new Set(controlFiles(root).map((file) => versionLine.exec(read(file))?.[1]));
  if (version === undefined || others.length > 0) {
    throw new Error("all of extension/*.control must have the same default_version");
  }
  return version;
}

function hashOf(root: string, script: string): string | undefined {
  const place = path.join(root, "sql", script);
  if (!existsSync(place)) {
    return undefined;
  }
  const files = script.endsWith("/") ? globSync(path.join(place, "*.sql")).sort() : [place];
  return createHash("sha256")
    .update(files.map((file) => read(file)).join(""))
    .digest("hex");
}

/** Released scripts that differ from their hash. The topic files may change as soon as they belong to a new version. */
export function changedSqlScripts(root: string): string[] {
  const current = currentSqlVersion(root);
  return Object.entries(readReleased(root)).flatMap(([version, hashes]) =>
    Object.entries(hashes)
      .filter(([script]) => version === current || !script.endsWith("/"))
      .filter(([script, hash]) => hashOf(root, script) !== hash)
      .map(([script]) => `sql/${script}`),
  );
}

/** Raises the version in the control files, and returns the update scripts that it has made, which are empty. */
export function beginSqlVersion(root: string): string[] {
  const from = currentSqlVersion(root);
  if (!releasedSqlVersions(root).includes(from)) {
    throw new Error(
      `version ${from} has not been released, so add your change to sql/updates/*--${from}.sql`,
    );
  }
  const to = from.replace(/\d+$/, (minor) => String(Number(minor) + 1));
  return controlFiles(root).map((control) => {
    const name = path.basename(control, ".control");
    const script = `sql/updates/${name}--${from}--${to}.sql`;
    writeFileSync(path.join(root, script), `-- Updates the extension ${name} from ${from} to ${to}.\n`);
    writeFileSync(control, read(control).replace(versionLine, `default_version = '${to}'`));
    return script;
  });
}

/** Adds the hashes of the current version's scripts to sql/released.json. Returns that version. */
export function freezeSqlVersion(root: string): string {
  const [version, released] = [currentSqlVersion(root), readReleased(root)];
  const scripts = [
    ...extensionNames(root).map((name) => `${name}/`),
    ...globSync("updates/*.sql", { cwd: path.join(root, "sql") })
      .filter((script) => !script.includes("--") || script.endsWith(`--${version}.sql`))
      .sort(),
  ];
  // The hashes of a version that has been released stay as they are.
  const hashes = released[version] ?? Object.fromEntries(scripts.map((each) => [each, hashOf(root, each)]));
  const text = JSON.stringify({ ...released, [version]: hashes }, undefined, 2);
  writeFileSync(path.join(root, "sql/released.json"), `${text}\n`);
  return version;
}
