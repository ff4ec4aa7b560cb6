/**
 * A copy of our PostgreSQL with the distribution's unmodified extensions in it. They were built for a newer C library
 * than the system may have, so the server starts with the loader and the libraries of their suite.
 */
import { existsSync, globSync } from "node:fs";
import { mkdir, readdir, rename, rm, symlink, writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { withPrivateApt } from "../../scripts/lib/apt.ts";
import { makeCacheDirectory, withLock } from "../../scripts/lib/cache.ts";
import { packagesFor, wrapperScript } from "../../scripts/lib/pgbackrest.ts";
import { chosenMajor } from "../../scripts/lib/postgres/release.ts";
import { unpack } from "../../scripts/lib/private-root.ts";

const major = chosenMajor();
/** Only postgis_raster and postgis_sfcgal need these, and they bring many more. */
const largeLibraries = /^.*Depends: lib(gdal|sfcgal).*$/gm;

async function fetchDebs(names: readonly string[], directory: string): Promise<void> {
  const partial = `${directory}.partial`;
  await rm(partial, { recursive: true, force: true });
  await mkdir(partial);
  await withPrivateApt("deb", ["sid"], async (apt) => {
    const depends = await apt.aptCache(["depends", "--recurse", "--important", "--no-pre-depends", ...names]);
    const packages = new Set(names.flatMap((name) => packagesFor(name, depends.replace(largeLibraries, ""))));
    await apt.aptGet(["download", "proj-data", ...packages], partial);
  });
  await rename(partial, directory);
}

/** `names`: without "postgresql-18-". Returns the files of these packages, and the environment for a cluster. */
export async function installExtensions(names: readonly string[], directory: string) {
  const debs = path.join(makeCacheDirectory("extensions"), [major, ...names].join("+"));
  const packages = names.map((name) => `postgresql-${major}-${name}`);
  await withLock(`${debs}.lock`, async () => (existsSync(debs) ? undefined : fetchDebs(packages, debs)));
  const files = await readdir(debs);
  const [root, prefix] = [path.join(directory, "root"), path.join(directory, "postgres")];
  await unpack(
    files.map((file) => path.join(debs, file)),
    root,
  );
  const copy = (from: string, to: string) => run("cp", ["-a", `${from}/.`, to], { timeoutMs: 300_000 });
  await copy((await ensurePostgres()).prefix, prefix);
  await copy(`${root}/usr/lib/postgresql/${major}/lib`, `${prefix}/lib`);
  await copy(`${root}/usr/share/postgresql/${major}/extension`, `${prefix}/share/extension`);
  if (!existsSync(`${prefix}/share/extension/postgis.control`)) {
    await symlink("postgis-3.control", `${prefix}/share/extension/postgis.control`);
  }

  const [loader] = globSync(`${root}/usr/lib/*/ld-linux*.so.*`);
  if (loader === undefined) {
    throw new Error("the packages hold no dynamic loader");
  }
  // The sidecar knows Postgres's processes by their name, which is that of the loader.
  await symlink(loader, `${root}/postgres`);
  const server = `${prefix}/bin/postgres`;
  await rename(server, `${server}.real`);
  const libraries = [`${prefix}/lib`, path.dirname(loader)];
  await writeFile(server, wrapperScript(server, `${root}/postgres`, libraries, `${server}.real`), {
    mode: 0o755,
  });
  return {
    packages: files.filter((file) => file.startsWith("postgresql-")),
    environment: { QUORATE_BIN_DIR: `${prefix}/bin`, PROJ_DATA: `${root}/usr/share/proj` },
  };
}
