/** Operations on the settings of Postgres, and on those of the gateways. */
import { z } from "zod";
import { bySpec, type Requirement, standalone } from "./capabilities.ts";
import { optional, planOrDone, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const inOwnFile: Requirement = { capability: "gateways", instead: "manual" };
const forRest = [standalone(), bySpec, inOwnFile];
const forTracing = [standalone(), bySpec, inOwnFile];

const mayHoldKey = ([name, value]: [string, unknown]): boolean =>
  /^certificate/i.test(name) || String(value).includes("PRIVATE KEY");

const postgres = () => import("../settings/settings.ts");
const rest = () => import("../settings/rest.ts");
const tracing = () => import("../settings/tracing.ts");

/** The rows of REST need no cluster if `config` names a gateway's file. */
export const rows = {
  "cluster settings": row({
    scope: "either",
    input: { sources: flag },
    requires: [],
    run: async (cluster, input) => (await postgres()).listSettings(cluster, input),
  }),
  "cluster set": row({
    scope: "all",
    input: { value: optional.settings, unset: texts, restart: flag, acceptLoss: flag, dryRun: flag },
    requires: [],
    // A job's input is stored in the record, and may be run on another machine. Neither suits a key or its file.
    job: { when: (_, { value = {} }) => !Object.entries(value).some(mayHoldKey) },
    async run(cluster, { value = {}, unset = [], ...input }, target) {
      const { changeSettings, restartingNames } = await postgres();
      const { isOfGateways, setByWords } = await import("../settings/gateway-words.ts");
      if ([...Object.keys(value), ...unset].some(isOfGateways)) {
        return planOrDone(input, setByWords(cluster, { value, unset }, input, target.shard));
      }
      const { confirmLoss } = await import("../leader/consent.ts");
      const { askLeader } = await import("../deployment/observe.ts");
      const wanted = { value, unset: unset.map((name) => name.toLowerCase()) };
      await confirmLoss(
        cluster,
        target,
        input,
        async (_, server) =>
          input.restart !== false &&
          (await restartingNames(server, await askLeader(cluster, "record", {}), wanted)).length > 0,
      );
      return planOrDone(input, changeSettings(cluster, wanted, input));
    },
  }),
  "rest on": row({
    scope: "none",
    input: { config: text, role: texts, set: texts, unset: texts, jwtSecretFile: text, passwordFile: text },
    requires: forRest,
    run: async (target, input) => (await rest()).switchOn({ ...target, ...input }),
  }),
  "rest on --roles-only": row({
    scope: "serving",
    input: { role: texts, set: texts, passwordFile: z.string(), rolesOnly: flag },
    requires: [standalone()],
    run: async (cluster, input) => (await rest()).makeOnlyRoles(cluster, input),
  }),
  "rest off": row({
    scope: "none",
    input: { config: text },
    requires: forRest,
    run: async (target, input) => (await rest()).switchOff({ ...target, ...input }),
  }),
  "rest show": row({
    scope: "none",
    input: { config: text },
    requires: [standalone()],
    run: async (target, input) => (await rest()).show({ ...target, ...input }),
  }),
  "rest token": row({
    scope: "none",
    input: { config: text, role: z.string(), claim: texts, minutes: count },
    requires: [standalone()],
    run: async (target, input) => (await rest()).makeToken(input.role, { ...target, ...input }),
  }),
  "tracing on": row({
    scope: "all",
    input: { endpoint: z.string(), ratio: z.number().exactOptional(), perSecond: count },
    requires: forTracing,
    run: async (cluster, input) => (await tracing()).switchOn(cluster, input),
  }),
  "tracing off": row({
    scope: "all",
    input: {},
    requires: forTracing,
    run: async (cluster) => (await tracing()).change(cluster, null),
  }),
  "tracing show": row({
    scope: "all",
    input: {},
    requires: forTracing,
    run: async (cluster) => (await tracing()).change(cluster),
  }),
};
