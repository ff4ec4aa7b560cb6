/** The installation of PostgreSQL for which a bundle is made, and whether this machine can run a bundle with it. */
import { existsSync } from "node:fs";
import path from "node:path";
import { commonErrors, run } from "@quorate/common";
import { type BundleManifest, whyBundleCannotRun } from "../../bundle.ts";

export type Target = {
  readonly prefix: string;
  readonly pgConfig: string;
  /** Such as "18.6". */
  readonly version: string;
  readonly major: number;
  /** Where `make install` puts what a bundle has in `bin/`, `lib/` and `share/`. */
  readonly directories: { readonly bin: string; readonly lib: string; readonly share: string };
  readonly pgxs: string;
  readonly compiler: string;
};

export async function readTarget(prefix: string): Promise<Target> {
  const pgConfig = path.resolve(prefix, "bin/pg_config");
  if (!existsSync(pgConfig)) {
    throw commonErrors.error(
      "bad_bundle_source",
      `${prefix} is no installation of PostgreSQL, because it has no bin/pg_config. Name the directory above bin/.`,
    );
  }
  const questions = ["--version", "--bindir", "--pkglibdir", "--sharedir", "--pgxs", "--cc"];
  const { stdout } = await run(pgConfig, questions, { timeoutMs: 60_000 });
  const [title = "", bin = "", lib = "", share = "", pgxs = "", compiler = ""] = stdout.split("\n");
  const version = /\d[\w.]*/.exec(title)?.[0] ?? "";
  const major = Number.parseInt(version, 10);
  return {
    prefix: path.dirname(bin),
    pgConfig,
    version,
    major,
    directories: { bin, lib, share },
    pgxs,
    compiler,
  };
}

export async function glibcVersion(): Promise<string | undefined> {
  const answer = await run("getconf", ["GNU_LIBC_VERSION"], { timeoutMs: 60_000 }).catch(() => undefined);
  return /^glibc (\S+)/.exec(answer?.stdout ?? "")?.[1];
}

/** What the dynamic loader says about these files: the libraries that it finds, by name, and those that it can't use. */
export async function resolveLibraries(files: readonly string[]) {
  const found = new Map<string, string>();
  const missing = new Set<string>();
  if (files.length > 0) {
    const options = { env: { LC_ALL: "C" }, okCodes: [0, 1], timeoutMs: 120_000 };
    const { stdout, stderr } = await run("ldd", files, options);
    for (const line of `${stdout}\n${stderr}`.split("\n")) {
      const [, name, place] = /^\t(\S+) => (not found|\/.*(?= \(0x))/.exec(line) ?? [];
      const tooOld = /([^/\s]+): version `\S+' not found/.exec(line)?.[1];
      if (tooOld !== undefined) {
        missing.add(tooOld);
      } else if (name !== undefined && place === "not found") {
        missing.add(name);
      } else if (name !== undefined && place !== undefined) {
        found.set(name, place);
      }
    }
  }
  return { found, missing };
}

/** Throws unless this machine can run the bundle. `binaries` are its unpacked programs and libraries. */
export async function assertFits(
  manifest: BundleManifest,
  binaries: readonly string[],
  target: Target,
): Promise<void> {
  const host = { major: target.major, architecture: process.arch, glibc: await glibcVersion() };
  let why = whyBundleCannotRun(manifest, host);
  if (why === undefined) {
    const { missing } = await resolveLibraries(binaries);
    // A release archive has copies of the libraries that its server loads.
    const isBrought = (name: string) => existsSync(path.join(target.directories.lib, "system", name));
    const missingLibraries = manifest.systemLibraries.filter((name) => missing.has(name) && !isBrought(name));
    why = whyBundleCannotRun(manifest, { ...host, missingLibraries });
  }
  if (why !== undefined) {
    throw commonErrors.error("bundle_does_not_fit", why);
  }
}
