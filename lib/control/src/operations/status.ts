/** Operations that look at a cluster, and change nothing. */
import { logLevels } from "@quorate/common/log-search.ts";
import { z } from "zod";
import { isForAllShards } from "../deployment/target.ts";
import { optional, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const explaining = () => import("../status/explain.ts");

export const rows = {
  status: row({
    scope: "either",
    input: { watch: flag },
    requires: [],
    async run(cluster, { watch }, target) {
      if (isForAllShards(cluster, target)) {
        const { statusOfShards, watchShards } = await import("../shards/status.ts");
        return watch === true ? watchShards(cluster) : statusOfShards(cluster);
      }
      return watch === true
        ? (await import("../status/watch.ts")).watchUntilSignal(cluster)
        : (await import("../status/status.ts")).status(cluster);
    },
  }),
  logs: row({
    scope: "either",
    input: {
      id: text,
      lines: count,
      follow: flag,
      postgres: flag,
      since: text,
      until: text,
      level: z.enum(logLevels).exactOptional(),
    },
    requires: [],
    run: async (cluster, input, target) =>
      (await import("../status/logs.ts")).logs(cluster, input.id, { ...target, ...input }),
  }),
  history: row({
    scope: "either",
    input: { moment: text, since: text, until: text, hideValues: flag },
    requires: [],
    run: async (cluster, input, target) =>
      (await import("../insight/history.ts")).history(cluster, input, isForAllShards(cluster, target)),
  }),
  "support-bundle": row({
    scope: "either",
    input: { output: text, since: text, until: text },
    requires: [],
    run: async (cluster, input, target) =>
      (await import("../support/bundle.ts")).supportBundle(cluster, input, target),
  }),
  events: row({
    scope: "shard",
    input: { id: text, lines: count, withoutRoutine: flag },
    requires: [],
    run: async (cluster, input) => (await import("../status/events.ts")).events(cluster, input.id, input),
  }),
  explain: row({
    scope: "shard",
    input: {},
    requires: [],
    run: async (cluster) => (await explaining()).explain(cluster),
  }),
  "explain --table": row({
    scope: "none",
    input: {},
    requires: [],
    run: async () => (await explaining()).situations(),
  }),
  "policy list": row({
    scope: "none",
    input: {},
    requires: [],
    run: async () => (await explaining()).policyList(),
  }),
  "policy explain": row({
    scope: "none",
    input: { policy: text, nodes: count, zones: texts, cohort: text },
    requires: [],
    async run(target, { policy, cohort, ...input }) {
      const { parseCohort, policyExplain } = await explaining();
      return policyExplain(policy, {
        ...target,
        ...input,
        ...(cohort !== undefined && { cohort: parseCohort(cohort) }),
      });
    },
  }),
};
