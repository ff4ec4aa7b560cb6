/** Finds the checks. A test file's name says when it runs, and its first lines say what it needs (CONTRIBUTING.md). */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { harms } from "./harms.ts";
import { isNeed, isRequirement, type Need, needNames, type Requirement, requirements } from "./needs.ts";
import type { Job } from "./pool.ts";
import { repoRoot } from "./repo.ts";
import { besideOthersVariable } from "./time-bound.ts";

/** A test file, which is named by its path, or a command such as the linter. */
export type Check = Job & {
  /** `npm test` runs the quick checks, `--all` those and the ones for CI, and `--slow` the rest. */
  readonly level: "quick" | "ci" | "slow";
  readonly needs: readonly Need[];
  readonly requires: readonly Requirement[];
  /** The entries of harms.ts that name it. */
  readonly harms?: readonly string[];
};

/** Commands use all processors, and their failures are the quickest to read, so they run first and alone. */
const command = (name: string, line: string, more: Partial<Check> = {}): Check => ({
  name,
  command: line.split(" "),
  format: "exit-code",
  level: "quick",
  needs: [],
  requires: [],
  isAlone: true,
  ...more,
});

const commands: readonly Check[] = [
  command("types", "tsc -p tsconfig.json"),
  command("page-types", "tsc -p services/web/tsconfig.json"),
  command("lint", "biome check --error-on-warnings ."),
  command("c-units", "make --no-print-directory -C extension unit", { format: "totals" }),
  command("postgres", "node scripts/check-postgres.ts --quiet", {
    format: "totals",
    level: "ci",
    needs: ["postgres"],
  }),
  command("image", "node scripts/check-image.ts", {
    level: "slow",
    requires: ["docker", "docker-engine"],
    timeoutMs: 150 * 60_000,
  }),
];

/** Plain `npm test` runs these although they need servers, so that it shows the product at work. */
export const smokeTests: readonly string[] = [
  "tests/leader-killed.test.ts",
  "regress/test/failover.test.ts",
  "regress/test/sql.test.ts",
  "gateway/test/failover.test.ts",
  "gateway/test/pool.test.ts",
  "gateway/test/shards.test.ts",
];

/** Most tests in these folders start servers, so that is assumed of one that doesn't say what it needs. */
const serverFolders = /^(tests|regress|gateway|services\/materializer)\//;

/** The words of a `needs` line that are neither built nor looked for on the machine. */
const otherWords = ["nothing", "time", "alone", "own-network"];

export function checkOf(file: string, text = readFileSync(path.join(repoRoot, file), "utf8")): Check {
  const header = /^(\/\/.*\n)*/.exec(text)?.[0] ?? "";
  const line = (key: string) => new RegExp(`^// ${key}:(.*)$`, "im").exec(header)?.[1]?.trim();
  if (/^\/\/ (needs|timeout):/m.test(text.slice(header.length))) {
    throw new Error(`${file}: the lines "// needs:" and "// timeout:" must be the first of the file`);
  }
  const words = line("needs")?.split(/\s*,\s*/) ?? [serverFolders.test(file) ? "postgres" : "nothing"];
  const known = [...needNames, ...requirements, ...otherWords];
  const unknown = words.find((word) => !known.includes(word));
  if (unknown !== undefined) {
    throw new Error(
      `${file} needs "${unknown}", which the runner doesn't know. Choose from: ${known.join(", ")}`,
    );
  }
  const timeout = line("timeout") ?? "20 minutes";
  if (!/^[1-9]\d* minutes$/.test(timeout)) {
    throw new Error(`${file} has the timeout "${timeout}". Write it like this: // timeout: 60 minutes`);
  }
  const isQuick = words.join() === "nothing" || smokeTests.includes(file);
  const isAlone = words.includes("alone");
  const under = words.includes("own-network") ? ["unshare", "--net", "--mount"] : [];
  return {
    name: file,
    command: [...under, "node", "--import=./scripts/lib/quick-start.ts", file],
    level: file.endsWith(".slow.test.ts") ? "slow" : isQuick ? "quick" : "ci",
    needs: words.filter(isNeed),
    requires: words.filter(isRequirement),
    harms: Object.keys(harms).filter((harm) => harms[harm]?.includes(file)),
    isAlone,
    env: isAlone ? {} : { [besideOthersVariable]: "1" },
    timeoutMs: Number.parseInt(timeout, 10) * 60_000,
  };
}

export function findChecks(): Check[] {
  const files = globSync("**/*.test.ts", {
    cwd: repoRoot,
    exclude: ["**/node_modules", "build", "dist", "dist.*"],
  });
  return [...commands, ...files.sort().map((file) => checkOf(file))];
}

/** What orders the checks until this clone has measured them. Whole clusters take longest, and then the harms' checks. */
export function guessedSeconds({ name, level, needs, harms = [] }: Check): number {
  if (name.startsWith("tests/") && needs.length > 0) {
    return 60;
  }
  return level === "quick" ? 2 : harms.length > 0 ? 20 : 10;
}
