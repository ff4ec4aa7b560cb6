/** Operations that hand the database over to stock PostgreSQL. They run on the stock server's machine. */
import { z } from "zod";
import { findWhole, type Target } from "../deployment/target.ts";
import { bad } from "../error-codes.ts";
import { type Requirement, standalone } from "./capabilities.ts";
import { optional, row } from "./row.ts";

const { flag, text } = optional;
const stock = { data: z.string().min(1), binDir: z.string().min(1) };

const byDump = "a dump or a change feed";
const hasShards = (): Error => bad(`a cluster with shards can only leave by ${byDump} (docs/leave.md)`);
const requires: readonly Requirement[] = [
  standalone("use pg_dump", "`pg_dump`"),
  { capability: "unsharded", refusal: hasShards, instead: byDump },
];

async function findUnsharded(target: Target) {
  const cluster = await findWhole(target);
  if (cluster.file.shards !== undefined) {
    throw hasShards();
  }
  return cluster;
}

export const rows = {
  "leave --standby": row({
    isOnThisMachine: true,
    scope: "all",
    input: { ...stock, standby: z.literal(true), access: text },
    requires,
    run: async (cluster, input) => (await import("../leave/cutover.ts")).prepareStandby(cluster, input),
  }),
  /** After an interruption it may need no cluster any more. */
  leave: row({
    isOnThisMachine: true,
    scope: "none",
    input: { ...stock, acceptLoss: flag, dryRun: flag },
    requires,
    run: async (target, input) =>
      (await import("../leave/cutover.ts")).cutOver(() => findUnsharded(target), input),
  }),
  "leave --from-nodes": row({
    isOnThisMachine: true,
    scope: "none",
    input: { ...stock, fromNodes: z.array(z.string()).min(1), access: text, acceptLoss: flag, dryRun: flag },
    requires,
    run: async (_, input) => (await import("../leave/stopped-nodes.ts")).leaveFromNodes(input),
  }),
  "leave --restored": row({
    isOnThisMachine: true,
    scope: "none",
    input: { ...stock, restored: z.literal(true), access: text, acceptLoss: flag },
    requires,
    run: async (_, input) => (await import("../leave/restored.ts")).leaveFromBackup(input),
  }),
};
