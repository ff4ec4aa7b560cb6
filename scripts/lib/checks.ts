/** The table of checks. It is derived from the suites, the tiers and the harms; nobody lists checks by hand. */
import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import path from "node:path";
import { versionVariable } from "@quorate/config/programs/postgres/release.ts";
import { harms } from "./harms.ts";
import { readTable, type Table } from "./ledger.ts";
import { longSuites } from "./long-suites.ts";
import { type Need, otherMajors, type Requirement } from "./needs.ts";
import type { Job } from "./pool.ts";
import { repoRoot } from "./repo.ts";
import type { FileSuite } from "./suite.ts";
import {
  commandSuites,
  filesForNewMinor,
  filesForOtherMajors,
  filesLike,
  filesOf,
  pooledSuites,
} from "./suites.ts";
import {
  gateFilesOnOtherMajors,
  gateSuites,
  isInGate,
  quickFiles,
  releaseFiles,
  releaseSuites,
  rotationFiles,
  type Tier,
} from "./tiers.ts";
import { besideOthersVariable } from "./time-bound.ts";

/** One test file at one size, or one command. Its name is the file, and for another size `FILE@SIZE`. */
export type Check = Job & {
  readonly file?: string;
  /** The names that `--suite` selects it by. */
  readonly suites: readonly string[];
  readonly tier: Tier;
  readonly needs: readonly Need[];
  readonly requires: readonly Requirement[];
  /** The entries of harms.ts that name it. */
  readonly harms?: readonly string[];
  /** Only a long suite names it. */
  readonly isLong?: boolean;
  /** It is a cluster test for the gate, and its present text hasn't passed ten times in a row. */
  readonly owesTenRuns?: boolean;
};

/** The cluster tests that have entered the gate, each with the hash of the text with which it last did. */
export const admittedPath = "tests/admitted.json";

export const textHash = (file: string, root = repoRoot): string =>
  hash("sha1", readFileSync(path.join(root, file))).slice(0, 12);

export const majorsSuite = { name: "majors", what: "a few of these files on the other major versions" };
export const minorSuite = { name: "minor", what: "what a new minor release of PostgreSQL must pass" };
export const timedSuite = { name: "timed", what: "the gate's files with bounds on elapsed time, each alone" };

const hasTimeBound = (file: string): boolean =>
  /^import \{[^}]*\bassertWithin\b/m.test(readFileSync(path.join(repoRoot, file), "utf8"));

const harmsOf = (name: string): string[] => Object.keys(harms).filter((harm) => harms[harm]?.includes(name));

const timeoutOf = (minutes: number | undefined): Pick<Job, "timeoutMs"> =>
  minutes === undefined ? {} : { timeoutMs: minutes * 60_000 };

function checkOf(file: string, suite: FileSuite, tier: Tier): Check {
  return {
    name: suite.env === undefined ? file : `${file}@${suite.name}`,
    file,
    command: [...(suite.under ?? []), "node", "--import=./scripts/lib/quick-start.ts", file],
    suites: [suite.name],
    tier,
    needs: suite.needs,
    requires: suite.requires ?? [],
    env: suite.env ?? {},
    isAlone: suite.isAlone === true,
    ...timeoutOf(suite.timeoutMinutes),
  };
}

/** A file that no suite names can still be run by its path. */
export const checkOfFile = (file: string): Check =>
  checkOf(file, { name: "", what: "", needs: [], files: [] }, "release");

/** The tier that the patterns give to the default size of a file, if any. */
function namedTiers(): Map<string, Tier> {
  const as = (tier: Tier, files: readonly string[]) => files.map((file) => [file, tier] as const);
  // Later entries win.
  return new Map([
    ...as("release", filesLike(releaseFiles)),
    ...as("rotation", filesLike(rotationFiles)),
    ...as("gate", Object.values(harms).flat()),
    ...as("quick", filesLike(quickFiles)),
  ]);
}

function tierOfLong(suite: FileSuite): Tier {
  if (suite.isCampaign) {
    return "campaign";
  }
  if (gateSuites.includes(suite.name)) {
    return "gate";
  }
  return suite.requires !== undefined || releaseSuites.includes(suite.name) ? "release" : "rotation";
}

/**
 * A new cluster test waits in the rotation until it has passed ten times in a row. One that has entered the gate stays
 * there when it changes, and a harm's check is always there, because a debt of ten runs must not remove a protection.
 */
function withAdmission(check: Check, admitted: Table<string>): Check {
  const { name, file, needs } = check;
  const isClusterTest = file?.startsWith("tests/") && needs.includes("postgres");
  if (file === undefined || !isClusterTest || !isInGate(check) || admitted[name] === textHash(file)) {
    return check;
  }
  const stays = name in admitted || harmsOf(name).length > 0;
  return { ...check, owesTenRuns: true, tier: stays ? check.tier : "rotation" };
}

/**
 * A bound on elapsed time is asserted only with nothing beside it. That would make the gate slow, so there the file
 * runs in the pool for its other assertions, and a twin in the rotation runs alone.
 */
function withTimedRun(check: Check): Check[] {
  if (check.file === undefined || check.isAlone || !hasTimeBound(check.file)) {
    return [check];
  }
  if (!isInGate(check)) {
    return [{ ...check, isAlone: true }];
  }
  return [
    { ...check, env: { ...check.env, [besideOthersVariable]: "1" } },
    { ...check, name: `${check.name}@timed`, suites: [timedSuite.name], tier: "rotation", isAlone: true },
  ];
}

export function tableOfChecks(admitted = readTable<string>(path.join(repoRoot, admittedPath))): Check[] {
  const named = namedTiers();
  const commands = commandSuites.map(
    ({ name, command, format, needs, requires = [], tier = "quick", timeoutMinutes }): Check => ({
      name,
      command,
      format,
      needs,
      requires,
      suites: [name],
      tier,
      ...timeoutOf(timeoutMinutes),
      // They use all processors, and their failures are the quickest to read.
      isAlone: true,
    }),
  );
  const pooled = pooledSuites.flatMap((suite) =>
    filesOf(suite).map((file) => ({ ...checkOf(file, suite, named.get(file) ?? "gate"), isLong: false })),
  );
  const long = longSuites.flatMap((suite) =>
    filesOf(suite).map((file) => {
      const check = checkOf(file, suite, "release");
      return { ...check, isLong: true, tier: named.get(check.name) ?? tierOfLong(suite) };
    }),
  );
  const onOtherMajors = otherMajors().flatMap((major) =>
    filesForOtherMajors.map((file): Check => {
      const env = { [versionVariable]: String(major) };
      const suite: FileSuite = { ...majorsSuite, needs: ["other-majors", "addon"], files: [], env };
      const tier = gateFilesOnOtherMajors.includes(file) ? "gate" : "rotation";
      return { ...checkOf(file, suite, tier), name: `${file}@postgres-${major}` };
    }),
  );
  // A file that two suites name at the same size is one check.
  const byName = new Map<string, Check>();
  for (const check of [...commands, ...long, ...onOtherMajors, ...pooled]) {
    const other = byName.get(check.name);
    const needs = [...new Set([...(other?.needs ?? []), ...check.needs])];
    byName.set(check.name, {
      ...other,
      ...check,
      needs,
      suites: [...(other?.suites ?? []), ...check.suites],
    });
  }
  const forMinor = new Set(["postgres", ...filesLike(filesForNewMinor)]);
  const withMinor = (check: Check): Check =>
    forMinor.has(check.name) ? { ...check, suites: [...check.suites, minorSuite.name] } : check;
  return [...byName.values()]
    .map(withMinor)
    .flatMap(withTimedRun)
    .map((check) => withAdmission({ ...check, harms: harmsOf(check.name) }, admitted));
}
