/** Operations that change which shards there are, and their ranges. */
import { growthSettingsSchema } from "@quorate/config/growth.ts";
import { z } from "zod";
import { bad } from "../error-codes.ts";
import { done } from "../report.ts";
import { bySpec, shards, standalone } from "./capabilities.ts";
import { optional, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const name = z.string();
const names = z.array(name);
const requires = [standalone(), shards];
const start = { database: text, despite: texts, dryRun: flag, throttle: text, wait: flag };

const grow = () => import("../shards/grow.ts");
const ranges = () => import("../shards/reshard.ts");

const { maxSizeBytes, forSeconds, maxPauseMs, ...growthSettings } = growthSettingsSchema.partial().shape;

export const rows = {
  "shard list": row({
    scope: "all",
    input: { seconds: z.int().min(0).max(600).exactOptional() },
    requires,
    run: async (home, { seconds }) => (await import("../shards/layout.ts")).listShards(home, seconds),
  }),
  "shard plan": row({
    scope: "none",
    input: { url: text, passwordFile: text, database: text, tenantTable: text, key: text, sample: count },
    requires: [standalone("give it the database's URL", "by URL")],
    run: async (target, input) => (await import("../advisor/plan.ts")).planShards(target, input),
  }),
  "shard compare": row({
    scope: "all",
    input: { database: text },
    requires,
    run: async (home, { database }) => (await import("../shards/compare.ts")).compareShards(home, database),
  }),
  "shard add": row({
    isOnThisMachine: true,
    scope: "all",
    input: { name: text, acceptLimits: flag, dryRun: flag },
    requires: [standalone(), bySpec],
    job: true,
    async run(home, { name, dryRun, ...consent }) {
      const { add, planAdd } = await grow();
      return dryRun === true ? planAdd(home, name) : done(await add(home, name, consent));
    },
  }),
  "shard join": row({
    isOnThisMachine: true,
    scope: "all",
    // A job stores no empty list.
    input: { names: names.default([]) },
    requires: [
      ...requires,
      bySpec,
      {
        capability: "remote",
        instead: "`shard add`",
        refusal: () =>
          bad('this command is for shards on machines: use "quorate shard add" for a local cluster'),
      },
    ],
    job: true,
    run: async (home, { names }) =>
      done({ shards: await (await import("../shards/join.ts")).joinListed(home, names) }),
  }),
  "shard remove": row({
    scope: "all",
    input: { name },
    // The body refuses: a first shard may have only tokens, and a job may have removed the last one.
    requires: [standalone(), { capability: "shards" }, bySpec],
    job: { isDone: (code, { file }, input) => code === "bad_option" && !file.shards?.includes(input.name) },
    async run(home, { name }) {
      await (await grow()).removeShard(home, name);
      return done();
    },
  }),
  "database shard": row({
    scope: "all",
    input: { name, acceptLimits: flag, dryRun: flag },
    requires: [standalone(), { capability: "shardable", instead: "with shards" }],
    async run(home, { name, dryRun, ...consent }) {
      const { planShardDatabase, shardDatabase } = await import("../shards/spread.ts");
      if (dryRun === true) {
        return planShardDatabase(home, name);
      }
      await shardDatabase(home, name, consent);
      return done();
    },
  }),
  "reshard auto": row({
    scope: "all",
    input: {
      ...growthSettings,
      maxSize: maxSizeBytes,
      for: forSeconds,
      maxPause: maxPauseMs,
      acceptLimits: flag,
    },
    requires: [standalone(), { capability: "shardable", instead: "with shards" }],
    run: async (home, { acceptLimits = false, maxSize, for: seconds, maxPause, ...others }) => {
      const changes = { ...others, maxSizeBytes: maxSize, forSeconds: seconds, maxPauseMs: maxPause };
      return (await import("../growth/configure.ts")).configureGrowth(home, changes, { acceptLimits });
    },
  }),
  "reshard split": row({
    scope: "all",
    input: { ...start, from: name, into: names, by: z.enum(["range", "size", "load"]).exactOptional() },
    requires,
    run: async (home, { from, into, ...input }) =>
      (await ranges()).reshard(home, { action: "split", shard: from, into }, input),
  }),
  "reshard merge": row({
    scope: "all",
    input: { ...start, from: names, into: name },
    requires,
    run: async (home, { from, into, ...input }) =>
      (await ranges()).reshard(home, { action: "merge", shards: from, into }, input),
  }),
  "reshard isolate": row({
    scope: "all",
    input: { ...start, key: z.string(), keyType: text, into: name },
    requires,
    run: async (home, { key, keyType, into, ...input }) =>
      (await ranges()).reshard(home, { action: "isolate", key, keyType, into }, input),
  }),
  "reshard balance": row({
    scope: "all",
    input: { ...start, into: texts },
    requires,
    run: async (home, { into, ...input }) =>
      (await ranges()).reshard(home, { action: "balance", into }, input),
  }),
};
