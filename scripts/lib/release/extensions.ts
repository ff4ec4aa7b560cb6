/** The bundles that a release ships, so that `quorate extension add` needs no compiler for them. */
import { rm } from "node:fs/promises";
import path from "node:path";
import { codeOf, messageOf } from "@quorate/common";
import { type BundleOptions, shippedBundle } from "@quorate/config/internal/bundle-make.ts";
import type { Component } from "@quorate/config/internal/release-manifest.ts";
import { buildBundles, smallExtensions } from "../../build-bundles.ts";

/**
 * They are built for `options.prefix`, and go into its copy, `target`. A verified release leaves out a version with known
 * faults, and says so. It fails if a source can't be had at all, because one failed download would otherwise change what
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
    for (const { file, manifest } of bundles) {
      const { version, major, warnings } = manifest;
      if (isVerified && warnings.length > 0) {
        await rm(file);
        leaveOut(name, warnings.join(" "));
        continue;
      }
      for (const warning of warnings) {
        options.progress(`warning: ${warning}`);
      }
      components.push({
        name: `${name} (for PostgreSQL ${major})`,
        version,
        ...(warnings.length > 0 && { warnings }),
      });
    }
  }
  return { components, omissions };
}
