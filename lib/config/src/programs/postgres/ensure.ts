/** Patched PostgreSQL with the extension: built once into the cache, found there in no time afterwards. */
import { existsSync } from "node:fs";
import path from "node:path";
import { commonErrors } from "@quorate/common";
import { installBuildTools } from "../build-tools.ts";
import { cacheRoot, makeCacheDirectory, noBuildVariable, withLock } from "../cache.ts";
import { type Progress, terminalProgress } from "../progress.ts";
import { repoRoot } from "../root.ts";
import { buildExtension, buildPostgres, isComplete, prefixFor } from "./build.ts";
import { type Builds, ensureMinor } from "./minors.ts";
import {
  type BuildPlan,
  configureOptions,
  noChanges,
  planBuild,
  readChanges,
  systemHas,
  type Variant,
} from "./plan.ts";
import { chosenMajor, type PostgresRelease, pinnedRelease } from "./release.ts";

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
        'Name it in the first line of the test, such as "// needs: postgres", or run: ' +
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
