/** Operations on the jobs of other operations. */
import { row } from "./row.ts";

const verbs = () => import("../jobs/verbs.ts");

export const rows = {
  "job list": row({
    scope: "either",
    input: {},
    requires: [],
    run: async (cluster, _, target) => (await verbs()).listJobs(cluster, target),
  }),
  "job cancel": row({
    scope: "either",
    input: {},
    requires: [],
    run: async (cluster, _, target) => (await verbs()).cancelJobs(cluster, target),
  }),
};
