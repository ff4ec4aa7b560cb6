/** Operations on data that moves while it is used: they start workflows, and give them orders. */
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import { z } from "zod";
import { bad } from "../error-codes.ts";
import { type Requirement, standalone } from "./capabilities.ts";
import { optional, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const set = z.literal(true).exactOptional();
const requires: readonly Requirement[] = [
  { capability: "notRegister", refusal: () => bad("the fleet's own cluster runs no workflows") },
];
/** It is the database that needs them. */
const withShards: readonly Requirement[] = [
  standalone(),
  { capability: "shardable", instead: "with shards" },
];

const start = { database: text, name: text, dryRun: flag, throttle: text, wait: flag };
const source = {
  url: z.string(),
  passwordFile: text,
  database: text,
  oneWay: flag,
  excludeSchema: texts,
  excludeTable: texts,
  excludeExtension: texts,
};

const moves = () => import("../workflows/move.ts");
const verbs = () => import("../workflows/verbs.ts");

const order = (kind: OrderKind) =>
  row({
    scope: "all",
    input: { name: text, dryRun: flag, mostPause: count, cancelAfter: count, uncompared: flag, force: flag },
    requires,
    run: async (cluster, input) => (await verbs()).order(cluster, input.name, kind, input),
  });

export const rows = {
  import: row({
    scope: "all",
    input: { ...start, ...source },
    requires,
    run: async (cluster, input) =>
      (await import("../import/start.ts")).startImport(cluster, input.url, input),
  }),
  "import check": row({
    scope: "all",
    input: source,
    requires,
    run: async (cluster, input) => (await import("../import/check.ts")).check(cluster, input.url, input),
  }),
  move: row({
    scope: "all",
    input: {
      ...start,
      tables: z.array(z.string()),
      plan: text,
      key: text,
      to: text,
      reference: set,
      declare: texts,
      despite: texts,
      far: texts,
      ordered: texts,
    },
    requires: withShards,
    run: async (cluster, input) => (await moves()).move(cluster, input.tables, input),
  }),
  alter: row({
    scope: "all",
    input: { ...start, table: z.string(), changes: z.array(z.string()), back: texts, oneWay: set },
    requires: [standalone()],
    run: async (cluster, input) => (await moves()).alter(cluster, input.table, input.changes, input),
  }),
  materialize: row({
    scope: "all",
    input: { ...start, table: z.string(), query: z.string(), key: text, to: text },
    requires: [standalone()],
    run: async (cluster, input) =>
      (await import("../workflows/materialize.ts")).materialize(cluster, input.table, input.query, input),
  }),
  "workflow list": row({
    scope: "all",
    input: {},
    requires,
    run: async (cluster) => (await verbs()).list(cluster),
  }),
  "workflow show": row({
    scope: "all",
    input: { name: text },
    requires,
    run: async (cluster, { name }) => (await verbs()).show(cluster, name),
  }),
  "workflow throttle": row({
    scope: "all",
    input: { name: text, to: z.string() },
    requires,
    run: async (cluster, { name, to }) => (await verbs()).throttle(cluster, name, to),
  }),
  "workflow password": row({
    scope: "all",
    input: { name: text, passwordFile: z.string() },
    requires,
    run: async (cluster, { name, passwordFile }) =>
      (await import("../import/password.ts")).setPassword(cluster, name, passwordFile),
  }),
  "workflow compare": order("compare"),
  "workflow switch": order("switch"),
  "workflow reverse": order("reverse"),
  "workflow complete": order("complete"),
  "workflow cancel": order("cancel"),
};
