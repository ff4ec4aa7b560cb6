/**
 * A node from a clone or an npm package runs a PostgreSQL in the cache, where each release has its own directory. So
 * when another release is installed, the node's `binDir` has to follow. The Debian package replaces its files in place.
 */
import { existsSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { run } from "@quorate/common";
import { installedPrograms } from "./majors.ts";

const builder = fileURLToPath(new URL("../../../scripts/build-postgres.ts", import.meta.url));
const findTimeoutMs = 30_000;

export type CachedBuild = { readonly cache: string; readonly major: number };

/** Undefined: somebody has chosen these programs, or they are a package's. Pure. */
export function cachedBuild(binDir: string): CachedBuild | undefined {
  const built = /^(.+)\/postgres\/(\d+)\.\d+-release-[0-9a-f]{12}\/ext-[0-9a-f]{12}\/bin$/;
  const fromArchive = /^(.+)\/archives\/[0-9a-f]{16}\/postgres-(\d+)\/bin$/;
  const [, cache, major] = built.exec(binDir) ?? fromArchive.exec(binDir) ?? [];
  return cache === undefined ? undefined : { cache, major: Number(major) };
}

/** Where this machine may have pgBackRest, the best first: in the package or archive, on the system, or in the cache. */
export function pgbackrestCandidates(binDir: string): string[] {
  const cache = cachedBuild(binDir)?.cache ?? process.env["QUORATE_CACHE_DIR"];
  return [
    path.resolve(import.meta.dirname, "../../../pgbackrest/bin"),
    ...(/\/postgres-\d+\/bin$/.test(binDir) ? [path.resolve(binDir, "../../pgbackrest/bin")] : []),
    ...(process.env["PATH"] ?? "").split(":").filter((each) => path.isAbsolute(each)),
    ...(cache === undefined ? [] : [path.resolve(cache, "pgbackrest/bin")]),
  ].map((directory) => path.join(directory, "pgbackrest"));
}

/**
 * The bin directory for the release that is installed now, which may be newer than this process. Builds nothing.
 * Undefined: `quorate prepare` has yet to build it.
 */
export async function findInstalledBuild({ cache, major }: CachedBuild): Promise<string | undefined> {
  const installed = installedPrograms(major);
  if (installed !== undefined || !existsSync(builder)) {
    return installed;
  }
  const { code, stdout } = await run(process.execPath, [builder, "--major", String(major)], {
    env: { QUORATE_CACHE_DIR: cache, QUORATE_NO_BUILD: "all" },
    okCodes: [0, 1],
    timeoutMs: findTimeoutMs,
  });
  return code === 0 ? `${stdout.trim()}/bin` : undefined;
}
