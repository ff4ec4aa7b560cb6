/** Upgrades: to the installed release, or to another major version of PostgreSQL in one of two ways. */
import path from "node:path";
import { z } from "zod";
import { bySpec, notOnKubernetes, standalone } from "./capabilities.ts";
import { optional, planOrDone, row } from "./row.ts";

const { flag, text, count } = optional;
const common = { binDir: text, dryRun: flag };
const advice = 'use "quorate fleet upgrade"';

const consent = () => import("../leader/consent.ts");

export const rows = {
  "cluster upgrade": row({
    scope: "either",
    // A controller has another working directory.
    input: {
      ...common,
      acceptLoss: flag,
      binDir: z
        .string()
        .overwrite((given) => path.resolve(given))
        .exactOptional(),
    },
    requires: [standalone(advice, "`fleet upgrade`"), bySpec],
    job: true,
    async run(cluster, input, target) {
      await (await consent()).confirmLoss(cluster, target, input);
      const { upgradeCluster } = await import("../upgrades/together.ts");
      return planOrDone(input, upgradeCluster(cluster, target, input));
    },
  }),
  "cluster upgrade --major": row({
    scope: "all",
    input: {
      ...common,
      major: z.int(),
      step: z.enum(["copy", "compare", "switch", "reverse", "complete", "cancel"]),
      portOffset: z.int().exactOptional(),
      throttle: text,
      mostPause: count,
      cancelAfter: count,
      uncompared: flag,
      force: flag,
    },
    requires: [standalone(advice), notOnKubernetes],
    run: async (cluster, { step, ...input }) =>
      planOrDone(input, (await import("../upgrades/major/beside.ts")).upgradeBeside(cluster, step, input)),
  }),
  "cluster upgrade --in-place": row({
    scope: "all",
    input: { ...common, major: z.int(), withoutBackup: flag, acceptLoss: flag },
    requires: [standalone(advice, "`fleet upgrade`"), bySpec],
    async run(cluster, input, target) {
      await (await consent()).confirmLoss(cluster, target, input);
      return planOrDone(
        input,
        (await import("../upgrades/major/in-place.ts")).upgradeInPlace(cluster, input),
      );
    },
  }),
};
