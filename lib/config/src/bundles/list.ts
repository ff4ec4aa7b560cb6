/**
 * The list of the bundles that a cluster uses. It is one of the cluster's settings, so that it is rolled out, taken
 * back, restored and passed to new shards like the others (docs/internals/decisions.md#0060-bundles-are-rows-and-a-setting). Pure.
 */
import { z } from "zod";
import type { Settings } from "../postgres-settings.ts";

/** Only sidecars read it, and only from the cluster's record. To PostgreSQL it means nothing. */
export const bundlesSetting = "quorate_extensions.bundles";

export const sha256Schema = z.string().regex(/^[0-9a-f]{64}$/);

export const listedBundleSchema = z.object({
  name: z.string().regex(/^[^\s:]+$/),
  /** A node uses only the bundles for its own major version of PostgreSQL. The others are for an upgrade. */
  major: z.int().min(1),
  sha256: sha256Schema,
});
export type ListedBundle = z.infer<typeof listedBundleSchema>;

/** The setting has the form "pgvector:18:SHA256 pg_cron:18:SHA256". Words that have another form are skipped. */
export function bundlesIn(settings: Settings | null | undefined): ListedBundle[] {
  const value = settings?.[bundlesSetting];
  return value === undefined
    ? []
    : String(value)
        .split(" ")
        .flatMap((word) => {
          const [name, major, sha256] = word.split(":");
          return listedBundleSchema.safeParse({ name, major: Number(major), sha256 }).data ?? [];
        });
}

/** Without bundles the setting is absent, so that the cluster is like one that never had any. */
export function withBundles(settings: Settings, bundles: readonly ListedBundle[]): Settings {
  const { [bundlesSetting]: _, ...others } = settings;
  const value = bundles.map(({ name, major, sha256 }) => `${name}:${major}:${sha256}`).join(" ");
  return bundles.length === 0 ? others : { ...others, [bundlesSetting]: value };
}

export const forMajor = (bundles: readonly ListedBundle[], major: number | undefined): ListedBundle[] =>
  bundles.filter((each) => each.major === major);
