/** Patched PostgreSQL with the extension: built once into the cache, found there in no time afterwards. */
import { existsSync } from "node:fs";
import path from "node:path";
import { commonErrors, messageOf } from "@quorate/common";
import { Command, Option } from "commander";
import { installBuildTools } from "./lib/build-tools.ts";
import { cacheRoot, makeCacheDirectory, noBuildVariable, withLock } from "./lib/cache.ts";
import { buildExtension, buildPostgres, isComplete, prefixFor, pruneBuilds } from "./lib/postgres/build.ts";
import { type Builds, ensureMinor } from "./lib/postgres/minors.ts";
import {
  type BuildPlan,
  configureOptions,
  noChanges,
  planBuild,
  readChanges,
  systemHas,
  type Variant,
} from "./lib/postgres/plan.ts";
import { chosenMajor, type PostgresRelease, pinnedRelease, pinnedReleases } from "./lib/postgres/release.ts";
import { type Progress, terminalProgress } from "./lib/progress.ts";
import { archivedPostgres } from "./lib/release/archive-cache.ts";
import { repoRoot } from "./lib/repo.ts";

export type PostgresBuild = {
  /** The installation, with the extension once there is one. */
  readonly prefix: string;
  readonly bin: string;
  /** The same Postgres without the extension. */
  readonly plainPrefix: string;
  /** The patched, built source tree. */
  readonly sourceTree: string;
  readonly version: string;
  readonly major: number;
};

export type Flavour = "quorate" | "patched" | "stock";

export type EnsureOptions = {
  /** Default: the one that QUORATE_POSTGRES_VERSION names, else the default release's. */
  readonly major?: number;
  readonly variant?: Variant;
  /** Compiles the extension with its assertions, whatever the variant. Default: whether QUORATE_EXTENSION_ASSERTS is 1. */
  readonly extensionAsserts?: boolean;
  /**
   * "quorate" (default): patched, with the extension; "patched": without the extension; "stock": as upstream made it,
   * for controls and comparisons.
   */
  readonly flavour?: Flavour;
  /** The clone whose patches and extension are built; default: this one. */
  readonly root?: string;
  /** Only called when something has to be built. */
  readonly progress?: Progress;
};

/** Finds the build that fits the clone's patches and extension, or makes it. Callers at the same time wait. */
export async function ensurePostgres(options: EnsureOptions = {}): Promise<PostgresBuild> {
  const root = options.root ?? repoRoot;
  const flavour = options.flavour ?? "quorate";
  const pin = pinnedRelease(options.major ?? chosenMajor());
  const plans = new Map<PostgresRelease, BuildPlan>();
  const planFor = (release: PostgresRelease): BuildPlan => {
    const changes = () =>
      flavour === "stock" ? noChanges : readChanges(root, release.major, release.version);
    const plan = plans.get(release) ?? planBuild(changes(), release, options.variant ?? "release");
    plans.set(release, plan);
    return plan;
  };
  const builds: Builds<PostgresBuild> = {
    keyOf: (release) => planFor(release).key,
    isFinished: (release) => isComplete(path.join(cacheRoot(), "postgres", planFor(release).key)),
    ensure: (release) => ensurePlanned(planFor(release), root, flavour, options),
  };
  return ensureMinor(pin, builds, options.progress ?? terminalProgress("PostgreSQL"));
}

async function ensurePlanned(
  plan: BuildPlan,
  root: string,
  flavour: Flavour,
  options: EnsureOptions,
): Promise<PostgresBuild> {
  const { release, variant } = plan;
  const directory = path.join(cacheRoot(), "postgres", plan.key);
  const plainPrefix = path.join(directory, "install");
  const asserts = options.extensionAsserts ?? process.env["QUORATE_EXTENSION_ASSERTS"] === "1";
  const prefix = flavour === "quorate" ? prefixFor(root, directory, asserts) : plainPrefix;
  const build: PostgresBuild = {
    prefix,
    bin: path.join(prefix, "bin"),
    plainPrefix,
    sourceTree: path.join(directory, "src"),
    version: plan.release.version,
    major: release.major,
  };
  const isReady = () => isComplete(directory) && existsSync(build.bin);
  if (isReady()) {
    return build;
  }

  if (process.env[noBuildVariable] === "all" || (process.env[noBuildVariable] && !isComplete(directory))) {
    throw commonErrors.error(
      "build_failed",
      `PostgreSQL ${plan.key} is not in ${cacheRoot()}, and a test doesn't compile it (${noBuildVariable} is set). ` +
        "Name it in the needs of the test's suite (scripts/lib/suites.ts), or run: " +
        `npm run build:postgres -- --major ${release.major} --variant ${variant} --flavour ${flavour}`,
    );
  }
  if (!process.env[noBuildVariable]) {
    await installBuildTools();
    // New libraries make it another build.
    if (configureOptions(plan.variant, systemHas).join() !== plan.configure.join()) {
      return ensurePostgres(options);
    }
  }
  makeCacheDirectory("postgres");
  const progress = options.progress ?? terminalProgress(`PostgreSQL ${plan.release.version}`);
  await withLock(
    path.join(cacheRoot(), "locks", plan.key),
    async () => {
      if (!isComplete(directory)) {
        await buildPostgres(plan, directory, progress);
      }
      if (!existsSync(build.bin)) {
        await buildExtension(root, directory, prefix, progress, asserts);
      }
    },
    () => progress("waiting for another process that is building it"),
  );
  return build;
}

async function main(): Promise<void> {
  const variant = new Option("--variant <name>", "release, or assert: with assertions and injection points");
  const majors = pinnedReleases.map(({ major }) => String(major));
  const command = new Command("build-postgres")
    .description("build patched PostgreSQL and the extension into the cache, and print the directory")
    .addOption(new Option("--major <number>", "of PostgreSQL").choices(majors))
    .addOption(variant.choices(["release", "assert"]).default("release"))
    .addOption(
      new Option("--flavour <name>", "what").choices(["quorate", "patched", "stock"]).default("quorate"),
    )
    .option("--prune", "then remove the other builds from the cache, except those in use")
    .option("--json", "print all paths as JSON")
    .parse();
  const options = command.opts<{
    major?: string;
    variant: Variant;
    flavour: Flavour;
    json?: boolean;
    prune?: boolean;
  }>();
  const major = options.major === undefined ? chosenMajor() : Number(options.major);
  // This is how a running node, also one of an earlier release, asks for the programs of the installed release.
  const isLookUp = process.env[noBuildVariable] === "all" && options.json !== true;
  const archived = isLookUp ? archivedPostgres(major) : undefined;
  if (archived !== undefined) {
    return console.log(archived);
  }
  const build = await ensurePostgres({ major, variant: options.variant, flavour: options.flavour });
  if (options.prune === true) {
    const locks = path.join(cacheRoot(), "locks");
    const removed = await pruneBuilds(path.dirname(build.sourceTree), locks);
    for (const directory of removed) {
      console.error(`removed ${directory}`);
    }
  }
  console.log(options.json === true ? JSON.stringify(build, null, 2) : build.prefix);
}

if (import.meta.main) {
  await main().catch((error: unknown) => {
    console.error(`build-postgres: ${messageOf(error)}`);
    process.exitCode = 1;
  });
}
