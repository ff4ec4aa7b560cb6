/**
 * What tests need. The runner builds a `Need` first, because a test must not do that within its deadline; each is quick
 * if it is in the cache already. A `Requirement` is something that the machine has, or doesn't.
 */
import { existsSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { chosenMajor, pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { ensurePostgres } from "../build-postgres.ts";
import { ensurePgbackrest } from "../pgbackrest.ts";
import { ensureAddon } from "./addon.ts";
import { repoRoot } from "./repo.ts";
import { installSystemPackages } from "./system.js";

const otherMajors = (): number[] =>
  pinnedReleases.map(({ major }) => major).filter((major) => major !== chosenMajor());

/** For builders in packages that scripts/ doesn't import. */
const runProgram = (file: string, ...args: string[]) =>
  run(process.execPath, [path.join(repoRoot, file), ...args], { timeoutMs: 3_600_000 });

async function buildServers(): Promise<void> {
  await ensurePostgres();
  // One test wants our pgBackRest, even if the system has a good one.
  await ensurePgbackrest({ privateOnly: true });
  const build = ensureAddon();
  if ("reason" in build) {
    throw new Error(`the gateway's native transport can't be built: ${build.reason}`);
  }
}

const builders = {
  postgres: buildServers,
  stock: async () => process.env["QUORATE_STOCK_POSTGRES"] || (await ensurePostgres({ flavour: "stock" })),
  "extension-asserts": () => ensurePostgres({ extensionAsserts: true }),
  "other-majors": async () => {
    for (const major of otherMajors()) {
      await ensurePostgres({ major });
    }
  },
  "earlier-release": () => runProgram("test-tools/lab/src/machines/releases.ts"),
  "active-record": () => installSystemPackages({ also: ["ruby-activerecord", "ruby-pg"] }),
  "extension-headers": () =>
    installSystemPackages({ also: catalogue.flatMap(({ configure }) => configure?.packages ?? []) }),
} satisfies Record<string, () => Promise<unknown>>;

export type Need = keyof typeof builders;
export const needNames: readonly string[] = Object.keys(builders);
export const isNeed = (word: string): word is Need => needNames.includes(word);

/**
 * These compile PostgreSQL, and are begun together. Each has phases that use one processor, such as unpacking,
 * configuring and installing, and another build then uses the rest.
 */
export const concurrentNeeds: readonly Need[] = ["postgres", "other-majors", "earlier-release"];

export async function buildNeed(need: Need): Promise<void> {
  await builders[need]();
}

const programs = [
  "docker",
  "java",
  "mvn",
  "go",
  "strace",
  "haproxy",
  "actionlint",
  "clang-format-22",
  "clang-tidy-22",
] as const;
export const requirements = ["root", "kubernetes", "docker-engine", ...programs] as const;
export type Requirement = (typeof requirements)[number];
export const isRequirement = (word: string): word is Requirement =>
  requirements.some((each) => each === word);

/** Why this machine doesn't meet the requirement, or undefined if it does. */
export async function whyNot(requirement: Requirement): Promise<string | undefined> {
  if (requirement === "root") {
    return process.getuid?.() === 0 ? undefined : "needs root";
  }
  if (requirement === "docker-engine") {
    const hasEngine = process.env["DOCKER_HOST"] !== undefined || existsSync("/var/run/docker.sock");
    return hasEngine
      ? undefined
      : "needs a Docker engine: DOCKER_HOST is not set, and /var/run/docker.sock is missing";
  }
  if (requirement === "kubernetes") {
    const source = 'console.log((await (await import(process.argv[1])).whyNoKubernetes()) || "")';
    const args = [
      "--input-type=module",
      "--eval",
      source,
      path.join(repoRoot, "test-tools/lab/src/kubernetes/programs.ts"),
    ];
    const { stdout } = await run(process.execPath, args, { timeoutMs: 3_600_000 });
    return stdout.trim() || undefined;
  }
  const directories = (process.env["PATH"] ?? "").split(":");
  const isThere = directories.some((directory) => existsSync(path.join(directory, requirement)));
  return isThere ? undefined : `needs ${requirement} on the PATH`;
}
