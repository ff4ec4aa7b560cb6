/**
 * The manifest of a bundle. A bundle is one extension's files for one major version of PostgreSQL and one architecture,
 * as a reproducible .tar.gz that is named by its SHA-256. It holds only directories and regular files:
 *
 *   manifest.json   the first member
 *   lib/…           what belongs into `pg_config --pkglibdir`
 *   share/…         what belongs into `pg_config --sharedir`
 *   bin/…           client programs, if the extension has any
 */
import { z } from "zod";

export const manifestFile = "manifest.json";
export const bundleDirectories = ["bin", "lib", "share"] as const;

/** Of the .tar.gz, and of its content. PostGIS, the largest extension that we know, needs a tenth of each. */
export const maxBundleBytes = 256 * 1024 ** 2;
export const maxUnpackedBytes = 1024 ** 3;

export const bundleNameSchema = z
  .string()
  .regex(/^[a-z0-9][a-z0-9_-]{0,62}$/, "must consist of at most 63 lower-case letters, digits, _ and -");

/** The name of a file, library or package. It is safe in a path and in a list with commas. */
const plainName = z.string().regex(/^\w[\w.+-]{0,127}$/);
const version = z.string().regex(/^\w[\w.+~:-]{0,63}$/);
const sha256 = z.string().regex(/^[0-9a-f]{64}$/);

export const bundleManifestSchema = z.object({
  format: z.literal(1),
  /** What `quorate extension` calls it, such as "pgvector". A cluster has one bundle of each name. */
  name: bundleNameSchema,
  version,
  /** Of PostgreSQL. */
  major: z.number().int().min(10),
  /** The minor version whose headers it was compiled with, such as "18.6". A .deb doesn't tell, so it has null. */
  builtFor: version.nullable(),
  /** As `process.arch` has it. Null: the bundle has no machine code. */
  architecture: z.enum(["x64", "arm64"]).nullable(),
  /** The oldest glibc that can load it, such as "2.34". Null: any. */
  glibc: z
    .string()
    .regex(/^\d{1,3}(\.\d{1,3}){1,2}$/)
    .nullable(),
  /** The shared libraries that it needs from the system, besides those of glibc, such as "libgeos_c.so.1". */
  systemLibraries: z.array(plainName),
  /** The distribution's packages that have those libraries, as far as they are known. */
  systemPackages: z.array(plainName),
  /** What `CREATE EXTENSION` can create, each with its default version. An output plugin has none. */
  extensions: z.array(z.object({ name: plainName, version: version.nullable() })),
  /** The files `lib/NAME.so` that are modules of PostgreSQL, as `LOAD` names them. */
  modules: z.array(plainName),
  /** The files in `bin/`. */
  programs: z.array(plainName),
  /** The modules that belong into shared_preload_libraries. */
  preload: z.array(plainName),
  /** What it needs in order to work on Quorate. These are defaults, so a value that an operator has set is kept. */
  settings: z.record(z.string().regex(/^[a-z_][a-z0-9_.]{0,127}$/), z.string().max(1024)),
  /** What an operator should be told when it is added, such as known faults of this version. */
  warnings: z.array(z.string().max(1024)),
  origin: z.discriminatedUnion("kind", [
    /** `sha256` is that of the source tarball. Such a bundle can be made again by its name, for another major version. */
    z.object({ kind: z.literal("catalogue"), sha256 }),
    z.object({ kind: z.literal("deb"), packages: z.array(z.object({ name: plainName, version, sha256 })) }),
    z.object({ kind: z.literal("source") }),
  ]),
});

export type BundleManifest = z.infer<typeof bundleManifestSchema>;

/** Whether a bundle may have a member of this name. A directory's name may end with a slash. */
export function isBundlePath(name: string): boolean {
  const [first, ...rest] = name.replace(/\/$/, "").split("/");
  if (first === manifestFile) {
    return name === manifestFile;
  }
  return (
    bundleDirectories.some((directory) => directory === first) &&
    rest.every((part) => /^[^\p{Cc}\\]+$/u.test(part) && part !== "." && part !== "..")
  );
}

/** Where a bundle is to run. */
export type BundleHost = {
  readonly major: number;
  readonly architecture: string;
  /** Undefined: the system has another C library. */
  readonly glibc: string | undefined;
  /** Those of the bundle's `systemLibraries` that the system lacks, or has in too old a version. */
  readonly missingLibraries?: readonly string[];
};

export const compareVersions = (a: string, b: string): number => a.localeCompare(b, "en", { numeric: true });

/** Returns a message that says why the bundle can't run there and what to do, or undefined if it can. */
export function whyBundleCannotRun(manifest: BundleManifest, host: BundleHost): string | undefined {
  const { major, architecture, glibc, systemPackages } = manifest;
  const subject = `${manifest.name} ${manifest.version}`;
  const otherwise = "or add the extension by its name or from its source directory";
  if (major !== host.major) {
    return `${subject} was built for PostgreSQL ${major}, but the cluster runs PostgreSQL ${host.major}. Use a build for PostgreSQL ${host.major}, ${otherwise}.`;
  }
  if (architecture !== null && architecture !== host.architecture) {
    return `${subject} was built for the architecture ${architecture}, but this machine is ${host.architecture}. Use a build for ${host.architecture}, ${otherwise}.`;
  }
  if (glibc !== null && (host.glibc === undefined || compareVersions(glibc, host.glibc) > 0)) {
    return `${subject} needs glibc ${glibc} or newer, but this machine has ${host.glibc ?? "another C library"}. Use a build for this release of the operating system, ${otherwise}.`;
  }
  const missing = host.missingLibraries ?? [];
  if (missing.length > 0) {
    const todo =
      systemPackages.length === 0
        ? "Install the packages that have them on every node. `apt-file search LIBRARY` names a library's package."
        : `Install them on every node: apt-get install ${systemPackages.join(" ")}`;
    return `${subject} needs system libraries that this machine lacks or has in too old a version: ${missing.join(", ")}. ${todo}`;
  }
  return undefined;
}
