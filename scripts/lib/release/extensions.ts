/** The bundles that a release ships, so that `quorate extension add` needs no compiler for them. */
import path from "node:path";
import { codeOf, messageOf } from "@quorate/common";
import { buildBundles, smallExtensions } from "../../build-bundles.ts";
import { type BundleOptions, shippedBundle } from "../bundles/make.ts";
import type { Component } from "./manifest.ts";

/**
 * They are built for `options.prefix`, and go into its copy, `target`. A verified release must have each of them, in a
 * version without known faults, because one failed download would otherwise change what it contains.
 */
export async function addExtensions(
  target: string,
  isVerified: boolean,
  options: Required<BundleOptions>,
  build = buildBundles,
): Promise<Component[]> {
  const components: Component[] = [];
  for (const name of smallExtensions) {
    const bundles = await build([name], path.dirname(shippedBundle(target, name)), options).catch(
      (error: unknown) => {
        if (isVerified || codeOf(error) !== "no_extension_source") {
          throw error;
        }
        options.progress(`warning: ${name} is left out. ${messageOf(error)}`);
        return [];
      },
    );
    for (const { version, major, warnings } of bundles.map(({ manifest }) => manifest)) {
      if (isVerified && warnings.length > 0) {
        throw new Error(
          `${warnings.join(" ")} A verified release doesn't ship that version. Put the newest source of ${name} into QUORATE_SOURCE_DIR, or use --unverified.`,
        );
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
  return components;
}
