/** Pure parts of the Debian package: what belongs in it, and what it says about itself. */

export type Lock = {
  readonly packages: Readonly<
    Record<string, { readonly dev?: boolean; readonly link?: boolean; readonly resolved?: string }>
  >;
};

export type Contents = {
  /** Our own packages, and where node_modules links to them. */
  readonly workspaces: readonly { readonly directory: string; readonly link: string }[];
  /** Directories of other people's packages. */
  readonly dependencies: readonly string[];
};

/** For tests, or Node with its headers: the package takes only the program. */
const leftOut = /^test-tools\/|^node_modules\/node-linux-/;

export function contentsOf(lock: Lock): Contents {
  const entries = Object.entries(lock.packages).filter(
    ([where, { dev, resolved }]) =>
      where.includes("node_modules/") && dev !== true && !leftOut.test(resolved ?? where),
  );
  return {
    workspaces: entries.flatMap(([where, { link, resolved }]) =>
      link === true && resolved !== undefined ? [{ directory: resolved, link: where }] : [],
    ),
    dependencies: entries.filter(([, { link }]) => link !== true).map(([where]) => where),
  };
}

/** For a path inside a workspace. The addon's C files are needed: their hash is the name of the built file. */
export function isNeededToRun(file: string): boolean {
  return /^(|package\.json|[^/]+\.proto|src(\/.*)?|bin(\/quorate\.js)?|native(\/[^/]+\.[ch])?)$/.test(file);
}

/** Debian sorts 1.0.0~rc.1 before 1.0.0, as npm does with 1.0.0-rc.1. */
export function debianVersion(version: string): string {
  if (!/^\d+\.\d+\.\d+(-[0-9A-Za-z.]+)?$/.test(version)) {
    throw new Error(`"${version}" is not a version: write it like 1.2.3 or 1.2.3-rc.1`);
  }
  return version.replace("-", "~");
}

export type PackageFacts = {
  readonly version: string;
  readonly architecture: string;
  readonly postgresVersion: string;
  /** As dpkg-shlibdeps prints them. */
  readonly libraries: string;
  readonly sizeKiB: number;
};

export function controlFile(facts: PackageFacts): string {
  return `Package: quorate
Version: ${debianVersion(facts.version)}
Architecture: ${facts.architecture}
Maintainer: The Quorate authors
Installed-Size: ${facts.sizeKiB}
Depends: ${facts.libraries}, ca-certificates, libldap-common, locales-all, openssl, passwd, util-linux
Section: database
Priority: optional
Description: PostgreSQL that keeps every acknowledged transaction
 One node of a cluster: PostgreSQL ${facts.postgresVersion} with Quorate's patches, sidecar,
 gateway, orchestrator, pgBackRest, and the command line.
`;
}
