/** Operations on the file that describes a cluster. */
import { z } from "zod";
import { role } from "../declared/schema.ts";
import { bad } from "../error-codes.ts";
import { bySpec, standalone } from "./capabilities.ts";
import { optional, row } from "./row.ts";

const { flag } = optional;
const requires = [
  standalone(),
  { ...bySpec, refusal: () => bad("on Kubernetes, the Cluster resource is that file: use kubectl") },
];

export const rows = {
  apply: row({
    scope: "all",
    input: { file: z.string(), prune: flag, restart: flag, acceptLoss: flag, dryRun: flag },
    requires,
    run: async (cluster, { file, ...input }, target) =>
      (await import("../declared/apply.ts")).applyFile(cluster, target, file, input),
  }),
  /** The operator applies one role at a time, with its password on standard input. */
  "apply --role": row({
    scope: "serving",
    input: { role },
    requires: [standalone()],
    async run(cluster, { role }) {
      await (await import("../declared/roles.ts")).putRoles(cluster, [role]);
      const { setRole } = await import("../access/accounts.ts");
      return setRole(cluster, "alter", role.name, { passwordFile: "-" });
    },
  }),
  export: row({
    scope: "all",
    input: {},
    requires,
    run: async (cluster) => (await import("../declared/export.ts")).exportCluster(cluster),
  }),
};
