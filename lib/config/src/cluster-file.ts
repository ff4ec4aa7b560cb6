/** cluster.json: what the command line and the coordinators read (docs/settings.md). */
import { formats } from "@quorate/common";
import { z } from "zod";
import {
  labelSchema,
  nodeIdSchema,
  parseConfigFile,
  pathSchema,
  portSchema,
  portsSchema,
  sqlNameSchema,
  tlsSchema,
} from "./config-file.ts";

export const clusterFileSchema = z.strictObject({
  version: z.literal(1),
  cluster: labelSchema,
  host: z.string().min(1).default("127.0.0.1"),
  policy: z.string().min(1).default("majority"),
  /** Its nodes were made by init and join, so they have their own orchestrators and certificates. */
  joined: z.literal(true).optional(),
  /** It is one of these shards, under its own name. The first one is home (docs/scale-out.md). */
  shards: z.array(labelSchema).min(2).optional(),
  binDir: pathSchema,
  app: z.strictObject({ user: sqlNameSchema, database: sqlNameSchema, passwordFile: pathSchema }),
  /** What the CLI shows to sidecars. */
  tls: tlsSchema.optional(),
  /** The cluster's token, which the CLI shows where there are no certificates. */
  tokenFile: pathSchema.optional(),
  nodes: z
    .array(
      z.strictObject({
        id: nodeIdSchema,
        zone: labelSchema,
        region: labelSchema,
        host: z.string().min(1),
        ports: portsSchema,
        /** Streams and applies, is never in the cohort. */
        observer: z.literal(true).optional(),
        /** `quorate node add` has begun with it and not ended. */
        adding: z.literal(true).optional(),
      }),
    )
    .min(1),
  orchestrators: z.array(
    z.strictObject({
      id: nodeIdSchema,
      zone: labelSchema,
      host: z.string().min(1),
      httpPort: portSchema,
    }),
  ),
  /** The front doors; the first one's port is the cluster's connection string. */
  gateways: z
    .array(
      z.strictObject({
        id: nodeIdSchema,
        zone: labelSchema,
        host: z.string().min(1),
        ports: z.strictObject({ any: portSchema, read: portSchema, http: portSchema }),
        /** By which clients reach it: names and addresses in its certificate. */
        names: z.array(z.string().min(1)).optional(),
      }),
    )
    .default([]),
});

export type ClusterFile = z.infer<typeof clusterFileSchema>;

export function loadClusterFile(file: string): ClusterFile {
  return parseConfigFile(file, clusterFileSchema, formats.cluster);
}
