/** The hashes of the sources that a check's result depends on. When its hash changes, a result is stale. */
import { hash } from "node:crypto";
import { lstatSync, readFileSync, readlinkSync } from "node:fs";
import path from "node:path";
import { basePath, git } from "./change.ts";
import { admittedPath, type Check } from "./checks.ts";
import { costsPath } from "./costs.ts";
import { featuresOf, featuresOfCheck } from "./features.ts";
import { verdictsPath } from "./ledger.ts";
import { isInGate } from "./tiers.ts";

const records = [basePath, admittedPath, costsPath, verdictsPath];
/** It pins Node and the libraries, on which every feature runs. */
const lockFile = "package-lock.json";

/** The files that git has or would add, each with the hash of its present contents. */
function readSources(root: string): Map<string, string> {
  const sources = new Map<string, string>();
  const listed = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard");
  for (const file of listed.split("\0").sort()) {
    const where = path.join(root, file);
    const stat = lstatSync(where, { throwIfNoEntry: false });
    if (stat !== undefined && !stat.isDirectory() && !records.some((each) => file.startsWith(each))) {
      sources.set(file, hash("sha1", stat.isFile() ? readFileSync(where) : readlinkSync(where)));
    }
  }
  return sources;
}

export type SourceHashes = {
  readonly whole: string;
  /**
   * What a pass in a candidate's verdict depends on. In the gate that is every file, and otherwise the check's own file,
   * the lock file and the files of its features. So a fix asks for the gate and for the checks of the fixed feature.
   */
  inVerdict(check: Check): string;
};

export function sourceHashes(root: string, checks: readonly Check[]): SourceHashes {
  const sources = readSources(root);
  const digestOf = (parts: unknown): string => hash("sha1", JSON.stringify(parts)).slice(0, 12);
  const whole = digestOf([...sources]);
  const testFiles = new Set(checks.map(({ file }) => file));
  const pairs = [...sources]
    .filter(([file]) => !testFiles.has(file))
    .flatMap((source) => featuresOf(source[0]).map((feature) => ({ feature, source })));
  const ofFeature = new Map(
    [...Map.groupBy(pairs, ({ feature }) => feature)].map(([feature, files]) => [feature, digestOf(files)]),
  );
  return {
    whole,
    inVerdict(check) {
      const own = [sources.get(check.file ?? ""), sources.get(lockFile), check.command, check.env];
      return isInGate(check)
        ? whole
        : digestOf([own, featuresOfCheck(check).map((each) => ofFeature.get(each))]);
    },
  };
}
