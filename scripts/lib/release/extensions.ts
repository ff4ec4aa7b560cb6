/** The bundles that a release ships, so that `quorate extension add` needs no compiler for them. */
import path from "node:path";
import { codeOf, messageOf } from "@quorate/common";
import { type BundleOptions, shippedBundle } from "@quorate/config/programs/bundles/make.ts";
import type { Component } from "@quorate/config/programs/release/manifest.ts";
import { buildBundles, smallExtensions } from "../../build-bundles.ts";
import { packageUrl } from "./sbom.ts";

type Origin = {
  /** On GitHub, in lower case as package URLs require. */
  readonly repository: string;
  readonly tagOf: (version: string) => string;
  readonly license: string;
};

const plain = (version: string): string => version;
const withV = (version: string): string => `v${version}`;

/** Bundles are compiled from upstream's sources without Debian's patches, so scanners must not take them for its packages. */
const origins: Readonly<Partial<Record<string, Origin>>> = {
  hypopg: { repository: "hypopg/hypopg", tagOf: plain, license: "PostgreSQL" },
  // Its src/entry.c and src/misc.c come from Paul Vixie's cron, whose terms have no SPDX identifier.
  pg_cron: { repository: "citusdata/pg_cron", tagOf: withV, license: "PostgreSQL AND LicenseRef-Vixie-cron" },
  pg_partman: { repository: "pgpartman/pg_partman", tagOf: withV, license: "PostgreSQL" },
  pg_repack: { repository: "reorg/pg_repack", tagOf: (version) => `ver_${version}`, license: "BSD-3-Clause" },
  pgaudit: { repository: "pgaudit/pgaudit", tagOf: plain, license: "PostgreSQL" },
  pgvector: { repository: "pgvector/pgvector", tagOf: withV, license: "PostgreSQL" },
  wal2json: {
    repository: "eulerto/wal2json",
    tagOf: (version) => `wal2json_${version.replaceAll(".", "_")}`,
    license: "BSD-3-Clause",
  },
};

function identityOf(name: string, version: string): Pick<Component, "license" | "purl"> {
  const origin = origins[name];
  if (origin === undefined) {
    throw new Error(`The origin of ${name} is unknown. Add it to scripts/lib/release/extensions.ts.`);
  }
  return { license: origin.license, purl: packageUrl("github", origin.repository, origin.tagOf(version)) };
}

/**
 * They are built for `options.prefix`, and go into its copy, `target`. A verified release
 * fails if a source can't be had at all, because one failed download would otherwise change what
 * it contains.
 */
export async function addExtensions(
  target: string,
  isVerified: boolean,
  options: Required<BundleOptions>,
  build = buildBundles,
): Promise<{ components: Component[]; omissions: string[] }> {
  const components: Component[] = [];
  const omissions: string[] = [];
  const leaveOut = (name: string, why: string): void => {
    options.progress(`warning: ${name} is left out. ${why}`);
    omissions.push(`${name} is left out. ${why}`);
  };
  for (const name of smallExtensions) {
    const bundles = await build([name], path.dirname(shippedBundle(target, name)), options).catch(
      (error: unknown) => {
        if (isVerified || codeOf(error) !== "no_extension_source") {
          throw error;
        }
        leaveOut(name, messageOf(error));
        return [];
      },
    );
    for (const { manifest } of bundles) {
      const { version, major } = manifest;
      components.push({
        name: `${name} (for PostgreSQL ${major})`,
        version,
        ...identityOf(name, version),
      });
    }
  }
  return { components, omissions };
}
