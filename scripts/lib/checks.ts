/** The table of checks. It is derived from the suites, the tiers, the harms and the ledger; nobody lists checks by hand. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { harms } from "./harms.ts";
import type { Ledger } from "./ledger.ts";
import { longSuites } from "./long-suites.ts";
import { type Need, otherMajors, type Requirement } from "./needs.ts";
import type { Job } from "./pool.ts";
import { versionVariable } from "./postgres/release.ts";
import { repoRoot } from "./repo.ts";
import type { FileSuite } from "./suite.ts";
import { commandSuites, filesForOtherMajors, filesLike, filesOf, pooledSuites } from "./suites.ts";
import {
  gateFilesOnOtherMajors,
  gateSuites,
  maxRotationSeconds,
  quickFiles,
  releaseOnlySuites,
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
};

export const majorsSuite = { name: "majors", what: "a few of these files on the other major versions" };
export const timedSuite = { name: "timed", what: "the gate's files with bounds on elapsed time, each alone" };

const hasTimeBound = (file: string): boolean =>
  /^import \{[^}]*\bassertWithin\b/m.test(readFileSync(path.join(repoRoot, file), "utf8"));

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
    ...as("rotation", filesLike(rotationFiles)),
    ...as("gate", Object.values(harms).flat()),
    ...as("quick", filesLike(quickFiles)),
  ]);
}

function tierOfLong({ name }: Check, suite: FileSuite, ledger: Ledger): Tier {
  if (suite.isCampaign) {
    return "campaign";
  }
  if (gateSuites.includes(suite.name)) {
    return "gate";
  }
  const entry = ledger[name];
  const isShort = entry?.lastPassedOn !== undefined && entry.seconds <= maxRotationSeconds;
  return isShort && suite.requires === undefined && !releaseOnlySuites.includes(suite.name)
    ? "rotation"
    : "release";
}

/**
 * A bound on elapsed time is asserted only with nothing beside it. That would make the gate slow, so there the file
 * runs in the pool for its other assertions, and a twin in the rotation runs alone.
 */
function withTimedRun(check: Check): Check[] {
  if (check.file === undefined || check.isAlone || !hasTimeBound(check.file)) {
    return [check];
  }
  if (check.tier !== "quick" && check.tier !== "gate") {
    return [{ ...check, isAlone: true }];
  }
  return [
    { ...check, env: { ...check.env, [besideOthersVariable]: "1" } },
    { ...check, name: `${check.name}@timed`, suites: [timedSuite.name], tier: "rotation", isAlone: true },
  ];
}

export function tableOfChecks(ledger: Ledger): Check[] {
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
    filesOf(suite).map((file) => checkOf(file, suite, named.get(file) ?? "gate")),
  );
  const long = longSuites.flatMap((suite) =>
    filesOf(suite).map((file) => {
      const check = checkOf(file, suite, "release");
      return { ...check, tier: named.get(check.name) ?? tierOfLong(check, suite, ledger) };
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
  return [...byName.values()].flatMap(withTimedRun);
}
