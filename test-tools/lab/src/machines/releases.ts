/** The last release, taken from git's history and built into the cache with its own dependencies, patches and SQL. */
import { existsSync, mkdirSync, renameSync, rmSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { cacheRoot, makeCacheDirectory, withLock } from "@quorate/config/programs/cache.ts";
import { hostLimits } from "../../../../scripts/lib/host-limits.ts";
import { repoRoot } from "../../../../scripts/lib/repo.ts";

export type Release = {
  readonly commit: string;
  /** What its `quorate --version` prints. */
  readonly version: string;
  /** The version of its SQL extensions. */
  readonly sqlVersion: string;
  /** Its command line, below its root. */
  readonly launcher: string;
};

/** The only one that runs beside this tree, and the only one that tests build. */
export const lastRelease: Release = {
  commit: "758d5f43",
  version: "0.4.0",
  sqlVersion: "1.3",
  launcher: "cli/bin/quorate.js",
};

export type BuiltRelease = Release & {
  /** Its files, with node_modules. */
  readonly root: string;
  /** The Node that it pins. */
  readonly node: string;
  /** Its PostgreSQL, with its extension. */
  readonly bin: string;
};

const buildTimeoutMs = 3_600_000;
/** No test measures the speed of an earlier release, and most of the time of its build would go into optimization. */
const quickOptions = "-Og -g0";

/** A reason to skip a test, if this clone lacks the release's commit. */
export async function whyNoRelease({ commit }: Release): Promise<string | undefined> {
  return run("git", ["cat-file", "-e", `${commit}^{commit}`], { cwd: repoRoot }).then(
    () => undefined,
    () => `${hostLimits.noHistory} ${commit}: "git fetch --unshallow" gets it`,
  );
}

/** The release's files and dependencies. They get their name only when they are complete. */
export async function ensureSources({ commit }: Release): Promise<string> {
  const root = path.join(makeCacheDirectory("releases"), commit);
  await withLock(path.join(cacheRoot(), "locks", `release-${commit}`), async () => {
    if (existsSync(root)) {
      return;
    }
    const partial = `${root}.partial`;
    rmSync(partial, { recursive: true, force: true });
    mkdirSync(partial, { mode: 0o755 });
    const archive = path.join(partial, "release.tar");
    await run("git", ["archive", `--output=${archive}`, commit], {
      cwd: repoRoot,
      timeoutMs: buildTimeoutMs,
    });
    const there = { cwd: partial, timeoutMs: buildTimeoutMs };
    await run("tar", ["--extract", "--no-same-permissions", `--file=${archive}`], there);
    rmSync(archive);
    await run("npm", ["ci", "--omit=dev", "--prefer-offline", "--no-audit", "--no-fund"], there);
    const node = path.join(partial, "node_modules/node");
    if (existsSync(node) && !existsSync(path.join(node, "bin/node"))) {
      // npm may be set to run no install scripts.
      await run(process.execPath, ["installArchSpecificPackage.js"], { ...there, cwd: node });
    }
    renameSync(partial, root);
  });
  return root;
}

/** The package "node" is only for development, and an installation has the one of its architecture. */
function nodeOf(root: string): string {
  const program = (name: string): string => path.join(root, "node_modules", name, "bin/node");
  return existsSync(program("node")) ? program("node") : program(`node-${process.platform}-${process.arch}`);
}

/** The first call compiles PostgreSQL. So `npm test` calls it before any test starts. */
export async function ensureRelease(release: Release): Promise<BuiltRelease> {
  const root = await ensureSources(release);
  const node = nodeOf(root);
  // A minor version may be newer than the release.
  const major = /^\d+/.exec(process.env["QUORATE_POSTGRES_VERSION"] ?? "")?.[0];
  const { stdout } = await run(node, ["scripts/build-postgres.ts"], {
    cwd: root,
    env: { QUORATE_POSTGRES_VERSION: major, CFLAGS: quickOptions },
    timeoutMs: buildTimeoutMs,
  });
  const addon = 'require("./gateway/src/transport/native-build.ts").buildNative()';
  await run(node, ["--input-type=commonjs", "--eval", addon], { cwd: root, timeoutMs: buildTimeoutMs });
  return { ...release, root, node, bin: path.join(stdout.trim(), "bin") };
}

if (import.meta.main) {
  console.log((await whyNoRelease(lastRelease)) ?? (await ensureRelease(lastRelease)).root);
}
