/** The rows of operations.ts for the bundles of extensions (docs/internals/decisions.md#0060-bundles-are-rows-and-a-setting). */
import { bundleManifestSchema, bundleNameSchema } from "@quorate/config/bundle.ts";
import { listedBundleSchema, sha256Schema } from "@quorate/config/bundles/list.ts";
import { z } from "zod";

const nothing = z.object({});

/** What a node has found in a bundle. */
const contents = bundleManifestSchema.extend({
  sha256: sha256Schema,
  /** For each SQL extension, the versions that its scripts can update to its default version. */
  updatesFrom: z.record(z.string(), z.array(z.string())),
});
export type BundleContents = z.infer<typeof contents>;

/** A part of a bundle's file, in base64. */
const piece = z.object({ data: z.string(), totalBytes: z.int().min(1) });
const place = z.object({ sha256: sha256Schema, start: z.int().min(0) });
/** Without them: the PostgreSQL of the node's next start. */
const programs = { major: z.int().optional(), binDir: z.string().optional() };

export const bundleOperations = {
  /** The bundles in the cluster's settings. `problem` says why this node's Postgres doesn't have one that it should. */
  bundles: [
    nothing,
    z.object({
      major: z.int().optional(),
      bundles: z.array(
        listedBundleSchema.extend({ contents: contents.optional(), problem: z.string().optional() }),
      ),
    }),
  ],
  /** Null: this node doesn't have the file. */
  readBundle: [place, piece.nullable()],
  /** The pieces come in their order. The node doesn't use the file until the cluster's settings list it. */
  putBundle: [place.extend(piece.shape), nothing],
  /** Like putBundle, for a bundle that comes with the node's installation. Returns its checksum, or null if there is none. */
  takePrebuiltBundle: [z.object({ name: bundleNameSchema, ...programs }), sha256Schema.nullable()],
  /** The node checks and unpacks a file that it has been given. `shownAs` is its name in a refusal. */
  openBundle: [z.object({ sha256: sha256Schema, shownAs: z.string() }), contents],
  /**
   * The node fetches the files that it lacks from other nodes, and refuses unless its PostgreSQL can load them all. It
   * also creates the extensions of the bundle `create` in a throwaway database, which may add to its warnings.
   */
  tryBundles: [
    z.object({ bundles: z.array(listedBundleSchema), create: sha256Schema.optional(), ...programs }),
    z.array(contents),
  ],
  /** After a failed trial. The file stays if the cluster's settings list it. */
  dropBundle: [z.object({ sha256: sha256Schema }), nothing],
} as const;

export type BundleOperation = keyof typeof bundleOperations;
