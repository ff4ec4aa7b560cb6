/** The hash of the sources that a check's result depends on. When it changes, the result is stale. */
import { execFileSync } from "node:child_process";
import { hash } from "node:crypto";
import { lstatSync, readFileSync, readlinkSync } from "node:fs";
import path from "node:path";
import type { Check } from "./checks.ts";
import { ledgerPath } from "./ledger.ts";

/** These only say when and how checks run. How a check runs is a part of its own hash. */
const tableFiles = ["harms", "long-suites", "suites", "tiers"].map((name) => `scripts/lib/${name}.ts`);

/** Their subject is the repository itself, so every file counts for them. */
const suitesOfAllFiles = ["types", "page", "lint", "repository"];

/** The files that git has or would add, with their present contents. */
function readSources(root: string): Map<string, Buffer> {
  const listed = execFileSync("git", ["ls-files", "-z", "--cached", "--others", "--exclude-standard"], {
    cwd: root,
    encoding: "utf8",
    maxBuffer: 1 << 28,
  });
  const sources = new Map<string, Buffer>();
  for (const file of listed.split("\0").sort()) {
    const where = path.join(root, file);
    const stat = lstatSync(where, { throwIfNoEntry: false });
    if (stat !== undefined && !stat.isDirectory() && !file.startsWith(ledgerPath)) {
      sources.set(file, stat.isFile() ? readFileSync(where) : Buffer.from(readlinkSync(where)));
    }
  }
  return sources;
}

const isPage = (file: string): boolean => file.endsWith(".md");
const isCode = (file: string): boolean => /\.[cm]?[jt]s$/.test(file);
const isInTestFolder = (file: string): boolean => /^tests\/|\/test\//.test(file);

type References = {
  readonly imported: readonly string[];
  /** The base names of the files in its other strings, such as a program that it starts or a page that it reads. */
  readonly named: readonly string[];
};

function referencesOf(file: string, contents: Buffer): References {
  const text = isCode(file) ? contents.toString("utf8") : "";
  const anImport = /(?:from |import\(?\s?)"([^"\n]+)"/g;
  return {
    imported: [...text.matchAll(anImport)].flatMap(([, name]) =>
      name?.startsWith(".") ? [path.join(path.dirname(file), name)] : [],
    ),
    named: text.replace(anImport, "").match(/(?<![\w.-])[\w.-]*\.(?:[cm]?[jt]s|md)(?=["'`])/g) ?? [],
  };
}

function reachable(files: Iterable<string>, next: (file: string) => readonly string[]): Set<string> {
  const found = new Set(files);
  for (const file of found) {
    for (const other of next(file)) {
      found.add(other);
    }
  }
  return found;
}

/**
 * Returns the hashes by the checks' names. A test file, and a helper that test files import, counts for the checks that
 * use it. Markdown counts only where it is named. Every other file counts for all checks, and so does what it uses.
 */
export function sourceHashes(root: string, checks: readonly Check[]): Map<string, string> {
  const sources = readSources(root);
  const all = [...sources.keys()];
  const digests = new Map([...sources].map(([file, contents]) => [file, hash("sha1", contents)]));
  const digestOf = (files: Iterable<string>): string =>
    hash("sha1", [...files].map((file) => `${file} ${digests.get(file)}`).join("\n"));
  const references = new Map([...sources].map(([file, contents]) => [file, referencesOf(file, contents)]));
  const byBaseName = Map.groupBy(all, (file) => path.basename(file));
  const namesIn = (file: string): readonly string[] => references.get(file)?.named ?? [];
  const namedBy = (file: string): string[] => namesIn(file).flatMap((name) => byBaseName.get(name) ?? []);
  const importedBy = (file: string): readonly string[] => references.get(file)?.imported ?? [];

  const testFiles = new Set(checks.flatMap(({ file }) => file ?? []));
  const testCode = reachable(testFiles, (file) => importedBy(file).filter(isInTestFolder));
  const usedBy = (file: string): string[] => [
    ...importedBy(file).filter((other) => testCode.has(other)),
    ...namedBy(file).filter((other) => testCode.has(other) && !testFiles.has(other)),
  ];
  const others = all.filter((file) => !isPage(file) && !testCode.has(file) && !tableFiles.includes(file));
  const [everything, pages, shared] = [all, all.filter(isPage), reachable(others, usedBy)].map(digestOf);
  return new Map(
    checks.map(({ name, file, suites, command, env }) => {
      const own = [...reachable(file === undefined ? [] : [file], usedBy)];
      // A test that names one page often follows its links, or lists its directory.
      const readsPages = own.some((each) => testFiles.has(each) && namesIn(each).some(isPage));
      const ownPages = readsPages ? pages : digestOf(own.flatMap(namedBy).filter(isPage));
      const readsAll = suites.some((suite) => suitesOfAllFiles.includes(suite));
      const parts = [readsAll ? everything : shared, ownPages, digestOf(own), command, env];
      return [name, hash("sha1", JSON.stringify(parts)).slice(0, 12)];
    }),
  );
}
