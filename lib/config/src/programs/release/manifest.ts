/** release.json, in which an archive or a package says what it is, and the check whether an archive can be used here. */
import { createHash } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { z } from "zod";
import { extensionInputs, readChanges } from "../postgres/plan.ts";
import { pinnedReleases } from "../postgres/release.ts";
import { repoRoot } from "../root.ts";

export const manifestName = "release.json";

const componentSchema = z.object({
  name: z.string(),
  version: z.string(),
  license: z.string().optional(),
  /** The address of its source, for a program or library that was taken from Debian. */
  source: z.string().optional(),
  /** The identifiers by which scanners know it (sbom.ts). */
  purl: z.string().optional(),
  cpe: z.string().optional(),
  /** Known faults of this version. */
  warnings: z.array(z.string()).optional(),
});

/** Later releases may add fields. They keep these, so that this release can say why it refuses their archives. */
export const manifestSchema = z.object({
  version: z.string(),
  /** Null if the sources were no git clone. */
  commit: z.string().nullable(),
  /** Whether `npm run release` has made it from a commit on which every check has passed. */
  verified: z.boolean(),
  /** As Node names it: x64 or arm64. */
  architecture: z.string(),
  /** The oldest version of the C library on which the programs run. */
  glibc: z.string(),
  nativeSources: z.string(),
  /** The minor version of each major version of PostgreSQL. */
  postgres: z.record(z.string().regex(/^\d+$/), z.string()),
  components: z.array(componentSchema),
});

export type Manifest = z.infer<typeof manifestSchema>;
export type Component = z.infer<typeof componentSchema>;

/** What an archive must fit: a machine, and the Quorate that is installed on it. */
export type Host = Pick<Manifest, "version" | "architecture" | "nativeSources"> & {
  /** Undefined if the machine has another C library. */
  readonly glibc: string | undefined;
};

/**
 * A hash of the sources of everything that is compiled: the patches, the extension with its SQL, and the gateway's addon.
 * Two commits can have the same version number, and the programs of one must not run with the TypeScript of the other
 * if these differ. The hash is the same in a clone and in its npm package.
 */
export function nativeSourcesHash(root = repoRoot): string {
  const hash = createHash("sha256");
  for (const { major } of pinnedReleases) {
    const { core, patches } = readChanges(root, major);
    for (const { name, content } of [...core, ...patches]) {
      hash.update(`\n${major} ${name}\n`).update(content);
    }
  }
  const addon = readdirSync(path.join(root, "gateway/native")).map((name) => `gateway/native/${name}`);
  const isCompiled = (file: string) => /(\.(c|h|sql|control)|Makefile)$/.test(file);
  for (const file of [...extensionInputs(root), ...addon.sort()].filter(isCompiled)) {
    hash.update(`\n${file}\n`).update(readFileSync(path.join(root, file)));
  }
  return hash.digest("hex").slice(0, 12);
}

export function glibcVersion(): string | undefined {
  // Otherwise the report looks up the name of every open socket.
  Object.assign(process.report, { excludeNetwork: true });
  const { header } = process.report.getReport() as { header: { glibcVersionRuntime?: string } };
  return header.glibcVersionRuntime;
}

export const ownVersion = (): string =>
  JSON.parse(readFileSync(path.join(repoRoot, "package.json"), "utf8")).version;

export const thisHost = (): Host => ({
  version: ownVersion(),
  architecture: process.arch,
  glibc: glibcVersion(),
  nativeSources: nativeSourcesHash(),
});

/** Why the archive's programs can't be used on this host, or undefined if they can. Pure. */
export function mismatchOf(manifest: Manifest, host: Host): string | undefined {
  if (manifest.architecture !== host.architecture) {
    return `it is for ${manifest.architecture} processors, and this machine is ${host.architecture}. Use the archive for linux-${host.architecture}.`;
  }
  if (manifest.version !== host.version) {
    return `it contains Quorate ${manifest.version}, and this is Quorate ${host.version}. Use the archive of ${host.version}, or unpack this one and run its own bin/quorate.`;
  }
  if (manifest.nativeSources !== host.nativeSources) {
    const checkOut = manifest.commit === null ? "" : `check out commit ${manifest.commit.slice(0, 12)}, `;
    return `it was built from other sources of Quorate ${host.version}, whose patches, extension or addon differ from these. Either ${checkOut}use an archive of these sources, or unpack this one and run its own bin/quorate.`;
  }
  if (host.glibc === undefined || host.glibc.localeCompare(manifest.glibc, "en", { numeric: true }) < 0) {
    const has = host.glibc === undefined ? "another C library" : `glibc ${host.glibc}`;
    return `it needs glibc ${manifest.glibc} or newer, and this machine has ${has}. Use an archive that was made on a system as old as this one.`;
  }
  return undefined;
}
