/**
 * How a machine joins (docs/internals/decisions.md#0016-joining). It knows only a token. The leader proves with the token's key which
 * authority is the cluster's. Only then, over a connection that this authority vouches for, the machine shows the token.
 */

import { createHash, createHmac, randomBytes } from "node:crypto";
import { z } from "zod";
import { clusterRecordSchema, recordedNodeSchema } from "./cluster-record.ts";
import { hostSchema, labelSchema, nodeIdSchema, portSchema, portsSchema } from "./config-file.ts";
import { delaySecondsSchema } from "./leadership.ts";
import { sharedSchema } from "./machine-files.ts";
import { shardOriginSchema } from "./shard-origins.ts";

export const tokenLifeMs = 3_600_000;
export const shortestToken = 24;

const digest = (purpose: string, text: string): string =>
  createHash("sha256").update(`quorate ${purpose} ${text}`).digest("hex");

export const newToken = (): string => randomBytes(16).toString("hex");
/** What the cluster keeps of a token. */
export const keyOf = (token: string): string => digest("key", token);
/** Names a token to a server that isn't trusted yet. */
export const handleOf = (key: string): string => digest("handle", key);
export const proofOf = (key: string, authority: string): string =>
  createHmac("sha256", key).update(authority).digest("hex");
/** The claim is a secret of one machine. With it, that machine may repeat a join whose answer was lost. */
export const machineOf = (claim: string): string => digest("machine", claim).slice(0, 32);

export const joinSpecSchema = z.object({
  id: nodeIdSchema.optional(),
  zone: labelSchema.optional(),
  region: labelSchema.optional(),
  observer: z.boolean().optional(),
  /** Of an observer's replay, in seconds. Only that of the invitation counts. */
  delay: delaySecondsSchema.optional(),
});

export const invitationSchema = z.looseObject({
  key: z.string(),
  expiresAtMs: z.number(),
  wish: joinSpecSchema.loose(),
  /** The machine whose place the new one takes. */
  replaces: z.string().optional(),
  /** The machine that has used it. */
  usedBy: z.string().optional(),
  /** It is for a machine of this new shard. */
  shard: z.string().optional(),
});

export const greetingSchema = z.object({ handle: z.string() });
export const proofSchema = z.object({ authority: z.string(), proof: z.string() });

export const joinRequestSchema = z.object({
  token: z.string(),
  claim: z.string().min(shortestToken),
  wish: joinSpecSchema,
  host: hostSchema,
  ports: portsSchema.strip(),
  /** The token stays valid, and the answer has no secrets. */
  dryRun: z.boolean(),
  /** Absent: its certificates would look like those of the machine that it replaces, so these can't be revoked. */
  hasGenerations: z.boolean().optional(),
  /** It understands `founds`. */
  canFound: z.boolean().optional(),
});

export const welcomeSchema = z.object({
  shared: sharedSchema,
  node: recordedNodeSchema,
  record: clusterRecordSchema,
  /** Only in the answer to a dry run: the version of the leader's PostgreSQL. */
  postgres: z.string().optional(),
  /** The machine is the first one of a new shard. These are the keys of the other machines' tokens. */
  founds: z.array(z.string()).optional(),
  /** That shard's data comes from a backup. */
  restores: shardOriginSchema.optional(),
});

/** With every other code than 200. */
export const refusalSchema = z.object({
  problem: z.string(),
  leader: z.object({ host: hostSchema, port: portSchema }).optional(),
});

export type JoinSpec = z.infer<typeof joinSpecSchema>;
export type Invitation = z.infer<typeof invitationSchema>;
export type JoinRequest = z.infer<typeof joinRequestSchema>;
export type Welcome = z.infer<typeof welcomeSchema>;
